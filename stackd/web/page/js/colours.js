// The escape sequences in a line of a log. Text colours and emphasis become classes, and all others are dropped.

const ESCAPE = /\x1b(?:\[([0-?]*)[ -/]*([@-~])|\][^\x07\x1b]*(?:\x07|\x1b\\)|[ -/]*[0-~])/g;

/** What each code of "Select Graphic Rendition" changes, apart from the colours. */
const EMPHASIS = {
  1: { weight: 'bold' },
  2: { weight: 'faint' },
  3: { slant: 'italic' },
  4: { line: 'underline' },
  22: { weight: null },
  23: { slant: null },
  24: { line: null },
  39: { colour: null },
};

export const withoutEscapes = (line) => line.replace(ESCAPE, '');

/** Return the nearest of the eight basic colours, whose three bits stand for red, green and blue. */
const nearest = (channels) => channels.reduce((bits, value, at) => bits | ((value > Math.max(...channels) / 2) << at), 0);

/** Return the basic colour for one of a terminal's 256: 16 basic ones, a cube of 6 x 6 x 6, and greys. */
function fromPalette(number) {
  if (number < 16) return number % 8;
  if (number > 231) return 7;
  return nearest([36, 6, 1].map((step) => Math.floor((number - 16) / step) % 6));
}

function restyled(style, parameters) {
  const codes = parameters.split(';').map(Number);
  while (codes.length) {
    const code = codes.shift();
    if (code === 0) style = {};
    else if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) style = { ...style, colour: code % 10 };
    else if (code === 38 || code === 48) {
      const colour = codes.shift() === 5 ? fromPalette(codes.shift()) : nearest(codes.splice(0, 3));
      if (code === 38) style = { ...style, colour };
    } else style = { ...style, ...EMPHASIS[code] };
  }
  return style;
}

/** Return the strings and elements that show a line, with the first match of `search` marked. */
export function coloured(line, search = '') {
  const from = search ? withoutEscapes(line).toLowerCase().indexOf(search.toLowerCase()) : -1,
    nodes = [];
  let style = {},
    length = 0,
    next = 0;
  const wrap = (tag, className, children) => {
    const el = document.createElement(tag);
    if (className) el.className = className;
    el.append(...children);
    return el;
  };
  const add = (text) => {
    const [start, end] = [from, from + search.length].map((at) => Math.max(0, at - length)),
      match = from < 0 ? '' : text.slice(start, end),
      parts = match ? [text.slice(0, start), wrap('mark', '', [match]), text.slice(end)] : [text],
      classes = Object.values(style).flatMap((value) => (value === null ? [] : 'ansi-' + value));
    if (text) nodes.push(...(classes.length ? [wrap('span', classes.join(' '), parts)] : parts));
    length += text.length;
  };
  for (const escape of line.matchAll(ESCAPE)) {
    add(line.slice(next, escape.index));
    next = escape.index + escape[0].length;
    if (escape[2] === 'm') style = restyled(style, escape[1]);
  }
  add(line.slice(next));
  return nodes;
}

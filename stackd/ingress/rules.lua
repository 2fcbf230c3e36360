-- The rules of HTTP routes, as actions for HAProxy. haproxy_template.py calls them, and haproxy_tables.py fills the maps.
--
-- HAProxy continues with a request after an error in an action. So each action ends by setting a variable, and the
-- configuration refuses a request that lacks it.

local folder = os.getenv("STACKD_PROXY_DIR")
local routes = Map.new(folder .. "/routes.map", Map._beg)
local guards = Map.new(folder .. "/guards.map", Map._beg)
local rule_texts = Map.new(folder .. "/rules.map", Map._str)
local trusted_proxies = Map.new(folder .. "/trusted.map", Map._ip)

local UNAVAILABLE_PAGE = os.getenv("STACKD_PROXY_PAGE")
local AUTH_FRONTEND = "abns@auth-" .. os.getenv("STACKD_PROXY_INSTANCE")
local AUTH_TIMEOUT_SECONDS = 30
local MAX_AUTH_BODY = 40000 -- a reply must fit HAProxy's buffer
local MAX_ROUTE_PATH = 620 -- the longest path of a route, percent-encoded
local MAX_FORWARDED_HOPS = 20

-- Helpers

local function decode(text)
  return (text:gsub("%%(%x%x)", function(hex) return string.char(tonumber(hex, 16)) end))
end

local function encode(text, unsafe)
  return (text:gsub(unsafe, function(char) return ("%%%02X"):format(char:byte()) end))
end

local function split(text, separator)
  local parts = {}
  for part in (text .. separator):gmatch("(.-)" .. separator) do parts[#parts + 1] = part end
  return parts
end

local function set_of(words)
  local set = {}
  for word in words:gmatch("%S+") do set[word] = true end
  return set
end

-- Return the getter and setter of a table that forgets the entries that were not among the last `size` to be used.
local function new_cache(size)
  local current, previous, count = {}, {}, 0
  local function put(key, value)
    if current[key] == nil then
      count = count + 1
      if count > size then current, previous, count = {}, current, 1 end
    end
    current[key] = value
    return value
  end
  local function get(key)
    if current[key] == nil and previous[key] ~= nil then return put(key, previous[key]) end
    return current[key]
  end
  return get, put
end

local function header(txn, name)
  local value = txn.f:req_fhdr(name)
  return value ~= "" and value or nil
end

local function each_header(headers, visit)
  for name, values in pairs(headers) do
    for index = 0, #values do visit(name, values[index]) end
  end
end

local function path_and_query(txn)
  return txn.f:pathq() or "/"
end

-- Rule sets. The ID of a rule set is a digest of its text, so a parsed one never becomes stale.

local cached_rules, cache_rules = new_cache(5000)
local NONE = {}

-- Return a rule set as a table with a list of rules for each kind, in which a rule is a list of strings.
local function rules_by_id(id)
  local rules = cached_rules(id)
  if rules then return rules end
  rules = { id = id }
  for _, text in ipairs(split(assert(rule_texts:lookup(id), "unknown rule set"), ",")) do
    local parts = split(text, ":")
    local kind = table.remove(parts, 1)
    for index, part in ipairs(parts) do
      local is_network = kind == "allow" or (kind == "detour" and index > 1)
      parts[index] = is_network and assert(core.parse_addr(decode(part))) or decode(part)
    end
    rules[kind] = rules[kind] or {}
    table.insert(rules[kind], parts)
  end
  return cache_rules(id, rules)
end

-- Trusted proxies

local function parse_address(text)
  if #text > 100 then return nil end
  text = text:match("^%s*%[(.+)%]") or text:match("^%s*([%d.]+):%d+%s*$") or text:match("^%s*(.-)%s*$")
  text = text:lower():match("^::ffff:([%d.]+)$") or text
  local is_address = text:find("^%d+%.%d+%.%d+%.%d+$") or (text:find("^[%x:.]+$") and text:find(":"))
  return is_address and core.parse_addr(text) and text or nil
end

-- Find the client behind a trusted proxy: the last address in X-Forwarded-For that is not itself a trusted proxy.
core.register_action("forwarded", { "http-req" }, function(txn)
  local peer, lines = txn.f:src(), txn.http:req_get_headers()["x-forwarded-for"]
  local client, chain = peer, { peer }
  local hops = lines and split(table.concat(lines, ",", 0), ",") or NONE
  for index = #hops, math.max(1, #hops - MAX_FORWARDED_HOPS), -1 do
    client = parse_address(hops[index]) or "unknown"
    table.insert(chain, 1, client)
    if client == "unknown" or not trusted_proxies:lookup(client) then break end
  end
  local own_scheme = txn:get_var("txn.scheme")
  local scheme = (header(txn, "x-forwarded-proto") or ""):lower():match("^%a+")
  scheme = ({ http = "http", ws = "http", https = "https", wss = "https" })[scheme] or own_scheme
  txn.http:req_set_header("X-Forwarded-For", table.concat(chain, ", "))
  txn.http:req_set_header("X-Real-IP", client)
  txn.http:req_set_header("X-Forwarded-Proto", scheme)
  if not header(txn, "x-forwarded-host") then txn.http:req_set_header("X-Forwarded-Host", header(txn, "host") or "") end
  if not header(txn, "x-forwarded-port") then
    txn.http:req_set_header("X-Forwarded-Port", scheme == own_scheme and txn.f:dst_port() or scheme == "https" and 443 or 80)
  end
  txn:set_var("txn.scheme", scheme)
  txn:set_var("txn.client", client)
end)

-- Path normalization. Servers disagree on what an unusual path means, so the access rules of every reading apply.

local UNSAFE_IN_PATH = "[^%w._~!$&'()*+,=@-]"

local function look_up(map, host, path)
  local entry = map:lookup(host .. path .. "/?")
  if entry and not entry:find("^%-||") then return entry end
  return map:lookup(host:gsub("^[^.]*", "*", 1) .. path .. "/?") or entry
end

-- Return the segments of a path without encoding, parameters and empty segments, and the same with `..` resolved.
local function segments_of(path)
  local flat, resolved = {}, {}
  for segment in decode(decode(path)):gmatch("[^/\\?#%c]+") do
    segment = encode(segment:match("^[^;]*"), UNSAFE_IN_PATH)
    if segment ~= "" and segment ~= "." then
      flat[#flat + 1] = segment
      if segment == ".." then resolved[#resolved] = nil else resolved[#resolved + 1] = segment end
    end
  end
  return flat, resolved
end

-- Return true if servers would split a path into different segments, so that `..` could lead anywhere.
local function has_unclear_segments(path)
  return path:find("//") or path:find("[;\\]") or path:lower():find("%%[01]%x") or path:lower():find("%%2[35f]")
    or path:lower():find("%%3[bf]") or path:lower():find("%%5c")
end

local function entry_fields(entry)
  local length, id = (entry or ""):match("^[^|]*|[^|]*|(%d+)|(%x*)|")
  return tonumber(length) or -1, id ~= "" and id or nil
end

local function client_address(txn)
  local text = txn:get_var("txn.client") or txn.f:src()
  return text ~= "unknown" and core.parse_addr(text)
end

-- Return the ID of the rule set that applies to this client, and the entry of the route if it is another one.
local function follow_detours(txn, id)
  local detours = id and rules_by_id(id).detour
  local client = detours and client_address(txn)
  for _, detour in ipairs(client and detours or NONE) do
    for index = 2, #detour do
      if core.match_addr(client, detour[index]) then return select(2, entry_fields(detour[1])), detour[1] end
    end
  end
  return id
end

-- Choose the route by the normalized path, and list the rule sets of all routes that the path might belong to.
core.register_action("normalize", { "http-req" }, function(txn)
  local host, path, url = txn:get_var("txn.host"), txn:get_var("txn.path") or "/", txn.f:url()
  local flat, resolved = segments_of(path)
  local has_dots = #flat ~= #resolved
  local is_regular = url:find("^/") or url:lower():find("^https?://[^/?#]*/") or url:lower():find("^https?://[^/?#]*$")
  if not is_regular or (has_dots and has_unclear_segments(path)) then return txn:set_var("txn.normalized", "invalid") end

  local ids, raw = {}, look_up(routes, host, path)
  local slash = path:find("/$") and "/" or ""
  local function consider(entry)
    local id = follow_detours(txn, select(2, entry_fields(entry)))
    ids[id or ""] = id
  end
  consider(raw)
  for _, segments in ipairs({ flat, resolved }) do
    local prefix = ""
    for index = 0, #segments do -- a server may stop normalizing at any segment, so look at each that differs from the original
      local following = segments[index + 1] and prefix .. "/" .. segments[index + 1]
      local is_last = not following or #prefix > MAX_ROUTE_PATH
      if is_last or (path .. "/"):sub(1, #following + 1) ~= following .. "/" then
        local below = following and "/%" or index == 0 and "/" or slash
        consider(look_up(routes, host, prefix .. below))
        consider(look_up(guards, host, prefix:lower() .. below))
      end
      if is_last then break end
      prefix = following
    end
  end
  local normal = look_up(routes, host, #resolved > 0 and "/" .. table.concat(resolved, "/") .. slash or "/")
  local prefers_normal = has_dots or entry_fields(normal) > entry_fields(raw)
  txn:set_var("txn.route", prefers_normal and normal or raw)
  txn:set_priv({ candidates = ids })
  txn:set_var("txn.normalized", "done")
end)

-- Access rules. Each returns nothing if the request may pass, and otherwise the reply.

local function reply(status, body, name, value)
  return { status = status, body = body .. "\n", headers = { { "content-type", "text/plain" }, name and { name, value } } }
end

-- Answer 503. A browser gets the page of a site that is down, and any other client the reason.
local function unavailable(txn, reason)
  txn:set_var("txn.refusal", reason)
  local response = reply(503, reason, "retry-after", 5)
  if (txn.f:req_fhdr("accept") or ""):find("text/html", 1, true) then
    response.body = UNAVAILABLE_PAGE
    response.headers[1] = { "content-type", "text/html" }
  end
  return response
end

local function check_address(txn, rules)
  if not (rules.allow or rules.detour) then return end
  local client = client_address(txn)
  if not client then return reply(403, "Forbidden") end
  for _, networks in ipairs(rules.allow or NONE) do
    local is_allowed = false
    for _, network in ipairs(networks) do
      is_allowed = is_allowed or core.match_addr(client, network)
    end
    if not is_allowed then return reply(403, "Forbidden") end
  end
end

local bucket_of, keep_bucket = new_cache(50000)

local function check_rate(txn, rules)
  if not rules.rate or txn:get_var("txn.has_asked") then return end -- a request that is checked again counts once
  local interval, burst = 1 / tonumber(rules.rate[1][1]), tonumber(rules.rate[1][2])
  local time = core.now()
  local now = time.sec + time.usec / 1e6
  local key = txn:get_var("txn.route"):match("|(%x*)|") .. (txn:get_var("txn.client") or txn.f:src())
  local full_at = math.max(bucket_of(key) or now, now)
  local wait = full_at - now - (burst - 1) * interval
  if wait > 0 then return reply(429, "Too many requests", "retry-after", math.ceil(wait)) end
  keep_bucket(key, full_at + interval)
end

local function sha256(txn, text)
  return txn.c:hex(txn.c:digest(text, "sha256"))
end

-- Return a socket for a question about a request. If HAProxy ends the action while it waits, the backend `recheck` repeats it.
local function open_socket(txn)
  txn:set_var("txn.has_asked", true)
  local socket = core.tcp()
  socket:settimeout(AUTH_TIMEOUT_SECONDS)
  return socket
end

local verdict_of, keep_verdict = new_cache(10000)

-- Return true if a password matches a hash, or nil if that can't be determined now. The daemon verifies htpasswd hashes,
-- because they are slow on purpose and would block all other requests.
local function matches_hash(txn, password, hash)
  local salt, digest = hash:match("^{SALTED}(%x+):(%x+)$")
  if salt then return sha256(txn, salt .. password) == digest end
  local key = sha256(txn, hash .. ":" .. password)
  if verdict_of(key) ~= nil then return verdict_of(key) end
  local socket = open_socket(txn)
  local verdict = socket:connect("unix@/passwords.sock")
    and socket:send(hash .. " " .. encode(password, "%W") .. "\n")
    and socket:receive("*l")
  socket:close()
  if verdict == "yes" or verdict == "no" then return keep_verdict(key, verdict == "yes") end
end

local function check_password(txn, rules, state)
  if not rules.users then return end
  local encoded = (header(txn, "authorization") or ""):match("^[Bb][Aa][Ss][Ii][Cc] +([%w+/=]+)$")
  local name, password = (encoded and #encoded < 2000 and txn.c:b64dec(encoded) or ""):match("^([^:]+):(.+)$")
  for _, login in ipairs(rules.login or NONE) do
    if login[1] == name then
      local matches = matches_hash(txn, password, login[2])
      if matches == nil then return unavailable(txn, "The password cannot be verified now.") end
      if matches then
        state.user = name
        return
      end
    end
  end
  return reply(401, "Unauthorized", "www-authenticate", 'Basic realm="' .. txn:get_var("txn.host") .. '", charset="UTF-8"')
end

local HOP_HEADERS = "connection keep-alive content-length transfer-encoding upgrade te trailer "
local NOT_FROM_AUTH = set_of(HOP_HEADERS)
local NOT_TO_AUTH = set_of(HOP_HEADERS .. "host expect accept-encoding x-stackd-backend x-forwarded-host x-forwarded-method "
  .. "x-forwarded-uri x-original-url x-original-uri x-original-method")

local function original_url(txn)
  return txn:get_var("txn.scheme") .. "://" .. header(txn, "host") .. path_and_query(txn)
end

-- Send a request's headers to the authentication service, through the proxy's own `auth` frontend, and return the response.
local function ask_auth_service(txn, backend, authority, target)
  local lines = {
    "GET " .. target .. " HTTP/1.0", -- so that the body is never chunked
    "Host: " .. authority,
    "X-Stackd-Backend: " .. backend,
    "X-Forwarded-Host: " .. header(txn, "host"),
    "X-Forwarded-Method: " .. txn.f:method(),
    "X-Forwarded-Uri: " .. path_and_query(txn),
    "X-Original-Method: " .. txn.f:method(),
    "X-Original-URL: " .. original_url(txn),
  }
  each_header(txn.http:req_get_headers(), function(name, value)
    if not NOT_TO_AUTH[name:gsub("_", "-")] then lines[#lines + 1] = name .. ": " .. value end
  end)
  local socket = open_socket(txn)
  local line = socket:connect(AUTH_FRONTEND) and socket:send(table.concat(lines, "\r\n") .. "\r\n\r\n") and socket:receive("*l")
  local response = { status = tonumber((line or ""):match("^HTTP/1%.%d (%d%d%d)")), headers = {}, body = "" }
  while response.status and line and line ~= "" do
    line = socket:receive("*l")
    local name, value = (line or ""):match("^([^:]+):%s*(.*)$")
    if name and not NOT_FROM_AUTH[name:lower()] then table.insert(response.headers, { name:lower(), value }) end
  end
  if line == "" and response.status >= 300 then response.body = (socket:receive("*a") or ""):sub(1, MAX_AUTH_BODY) end
  socket:close()
  return line == "" and response or nil
end

local SET_BY_PROXY = set_of("x-forwarded-for x-forwarded-host x-forwarded-port x-forwarded-proto x-real-ip")

local function is_identity_header(rules, name)
  if SET_BY_PROXY[name] then return false end
  for _, pattern in ipairs(rules.identity or NONE) do
    local prefix = pattern[1]:match("^(.*)%*$")
    if name == pattern[1] or (prefix and name:sub(1, #prefix) == prefix) then return true end
  end
end

local function check_forward_auth(txn, rules, state)
  if not rules.auth then return end
  local backend, authority, target, sign_in = table.unpack(rules.auth[1])
  for name in pairs(txn.http:req_get_headers()) do -- many servers read Remote_User as Remote-User
    if name ~= "authorization" and is_identity_header(rules, (name:gsub("_", "-"))) then txn.http:req_del_header(name) end
  end
  local response = ask_auth_service(txn, backend, authority, target)
  if not response then return unavailable(txn, "The authentication service did not answer.") end
  if response.status == 401 and sign_in ~= "" then
    local back = (sign_in:find("?", 1, true) and "&rd=" or "?rd=") .. encode(original_url(txn), "[^%w._~-]")
    return reply(302, "Found", "location", sign_in .. back)
  end
  if response.status < 200 or response.status >= 300 then return response end
  if is_identity_header(rules, "authorization") then txn.http:req_del_header("authorization") end -- the service has seen it
  for _, one in ipairs(response.headers) do
    if is_identity_header(rules, one[1]) then txn.http:req_add_header(one[1], one[2]) end
    if one[1] == "set-cookie" then table.insert(state.added, one) end
  end
end

local function check_status(txn, rules)
  local status = rules.status and tonumber(rules.status[1][1])
  if status == 404 then return reply(404, "Not found") end
  return status and unavailable(txn, "This route is not available. `stackd status` says why.")
end

-- A redirect would lead to a failed handshake, and a 5xx status would count against the release.
local function check_scheme(txn, rules)
  if not rules.https or txn:get_var("txn.scheme") == "https" then return end
  return reply(403, "This site needs HTTPS, and has no certificate yet. `stackd status` says why.")
end

-- Other rules

local function redirect(txn, rules)
  for _, one in ipairs(rules.redirect or NONE) do
    local location, status, keeps_path, path = table.unpack(one)
    if path == "" or path == txn:get_var("txn.path") then
      if location:find("^//") then
        location = txn:get_var("txn.scheme") .. ":" .. location .. (header(txn, "host"):match(":%d+$") or "")
      end
      return reply(tonumber(status), "Moved", "location", location .. (keeps_path ~= "" and path_and_query(txn) or ""))
    end
  end
end

local function share_across_origins(txn, rules, state)
  local origin = rules.origin and header(txn, "origin")
  if not origin then return end
  table.insert(state.added, { "vary", "Origin" })
  for _, allowed in ipairs(rules.origin) do
    if allowed[1] == "*" or allowed[1] == origin then
      state.cors = { { "access-control-allow-origin", allowed[1] }, table.unpack(rules.cors or NONE) }
    end
  end
  if txn.f:method() == "OPTIONS" and header(txn, "access-control-request-method") then
    return { status = 200, body = "", headers = rules.preflight or NONE }
  end
end

-- Return the rest of `path` if its first segments, once decoded, are those of `prefix`.
local function strip(path, prefix)
  for wanted in prefix:gmatch("[^/]+") do
    local segment, rest = path:match("^/+([^/]+)(.*)$")
    if not segment or decode(segment) ~= decode(wanted) then return nil end
    path = rest
  end
  return path == "" and "/" or path
end

local function rewrite_request(txn, rules, state)
  local original = txn:get_var("txn.path") or "/"
  local path = original
  for _, prefix in ipairs(rules.strip or NONE) do
    local rest = strip(path, prefix[1])
    if rest then
      path = rest
      txn.http:req_set_header("X-Forwarded-Prefix", prefix[1])
      break
    end
  end
  if rules.prefix then
    local flat, resolved = segments_of(path)
    if #flat ~= #resolved then return reply(400, "Bad request") end -- `..` could lead out of the prefix
    path = rules.prefix[1][1] .. path
  end
  if path ~= original then txn.http:req_set_path(path) end
  if rules.users then
    local user_header, keeps_authorization = table.unpack(rules.users[1])
    if keeps_authorization == "" then txn.http:req_del_header("authorization") end
    if user_header ~= "" then
      for name in pairs(txn.http:req_get_headers()) do
        if name:gsub("_", "-") == user_header:lower():gsub("_", "-") then txn.http:req_del_header(name) end
      end
      txn.http:req_set_header(user_header, state.user)
    end
  end
  for _, one in ipairs(rules.request or NONE) do
    if one[2] == "" then txn.http:req_del_header(one[1]) else txn.http:req_set_header(one[1], one[2]) end
  end
  if rules.timeout then txn:set_var("txn.timeout", tonumber(rules.timeout[1][1])) end
end

-- Apply a route's response headers through `target`, which has the functions has, add and remove.
local function edit_response(txn, state, target)
  for _, one in ipairs(state.rules.default or NONE) do
    if not target.has(one[1]) then target.add(one[1], one[2]) end
  end
  for _, headers in ipairs({ state.rules.header or NONE, state.cors or NONE }) do
    for _, one in ipairs(headers) do
      target.remove(one[1])
      local is_misplaced = one[1] == "strict-transport-security" and txn:get_var("txn.scheme") ~= "https"
      if one[2] ~= "" and not is_misplaced then target.add(one[1], one[2]) end
    end
  end
  for _, one in ipairs(state.added) do target.add(one[1], one[2]) end
end

local function send(txn, state, response)
  local message = txn:reply({ status = response.status })
  if txn.f:method() ~= "HEAD" then message:set_body(response.body) end
  for _, one in ipairs(response.headers) do message:add_header(one[1], tostring(one[2])) end
  edit_response(txn, state, {
    has = function(name) return message.headers[name] end,
    add = function(name, value) message:add_header(name, value) end,
    remove = function(name) message:del_header(name) end,
  })
  txn:done(message)
end

-- The steps for each request, in order. Those with `true` also run for the other routes that the path might belong to.
local STEPS = {
  { check_status, true },
  { check_scheme, true },
  { check_address, true },
  { check_rate, false },
  { redirect, false },
  { share_across_origins, false },
  { check_password, true },
  { check_forward_auth, true },
  { rewrite_request, false },
}

core.register_action("request", { "http-req" }, function(txn)
  local own, detour = follow_detours(txn, select(2, entry_fields(txn:get_var("txn.route"))))
  if detour then txn:set_var("txn.route", detour) end
  local state = txn:get_priv() or {}
  state.rules, state.added = own and rules_by_id(own) or NONE, {}
  for _, step in ipairs(STEPS) do
    local response = step[1](txn, state.rules, state)
    for id in pairs(step[2] and state.candidates or NONE) do
      response = response or (id ~= own and step[1](txn, rules_by_id(id), state))
    end
    if response then return send(txn, state, response) end
  end
  if state.rules.header or state.rules.default or state.cors or #state.added > 0 then
    txn:set_priv(state)
    txn:set_var("txn.edits", true)
  end
  txn:set_var("txn.passed", true)
end)

core.register_action("response", { "http-res" }, function(txn)
  edit_response(txn, txn:get_priv(), {
    has = function(name) return txn.f:res_fhdr_cnt(name) > 0 end,
    add = function(name, value) txn.http:res_add_header(name, value) end,
    remove = function(name) txn.http:res_del_header(name) end,
  })
end)

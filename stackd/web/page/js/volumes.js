// The Volumes view: where each volume's data is, which tasks use it, and its last backup.

import { h } from './dom.js';
import { mirrorSection, mirrorNote } from './mirrors.js';
import { problemSection } from './problems.js';
import { cluster, isLimited, problems, state } from './store.js';
import { NOT_FOR_LIMITED, ago, bytes, labelled, serviceLink, table, withCode } from './format.js';

export function volumesView() {
  const volumes = [...state.volumes.values()];
  return [
    h('header.title', { key: 'title' }, h('h1', {}, 'Volumes and backups')),
    problemSection((problem) => /backup|volume|mirror/.test(problem.kind) || problem.kind === 'disk'),
    h('section', { key: 'volumes' }, volumeTable(volumes) || h('p', {}, isLimited() ? 'None of your services has a volume.' : 'No service has a volume.')),
    mirrorSection(cluster().mirrors, 'section.spaced'),
    h('section.spaced', { key: 'cluster' }, h('h2', {}, 'Cluster state'), clusterBackup()),
  ];
}

function clusterBackup() {
  const backup = cluster().cluster_backup;
  if (backup) return table(['Last backup', 'Size', 'Target'], [backupCells('cluster', backup)]);
  if (isLimited()) return h('p', {}, NOT_FOR_LIMITED);
  return h('p', {}, withCode('The cluster state has no scheduled backup. Run `stackd cluster update --backup-to TARGET` to schedule one.'));
}

/** Return the name of the service of a task name such as `shop_db.1`. */
export const serviceOf = (task) => task.replace(/\.\d+$/, '');

export const volumeTable = (volumes) =>
  table(
    ['Volume', 'Node', 'Used by', 'Last backup', 'Size', 'Target'],
    volumes
      .toSorted((a, b) => a.name.localeCompare(b.name) || a.node.localeCompare(b.node))
      .map((volume) => [
        volume.name,
        [volume.node_state === 'ready' ? volume.node : labelled('bad', `${volume.node} (${volume.node_state})`), mirrorNote(volume)],
        volume.used_by.length
          ? volume.used_by.map((task, i) => [i > 0 && ', ', serviceLink(serviceOf(task), task)])
          : h('span.muted', {}, `nothing (${volume.state})`),
        ...backupCells(volume.name, volume.backup ?? scheduled(volume)),
      ]),
  );

const scheduled = (volume) => cluster().backups?.find((backup) => backup.volume === volume.name && backup.node === volume.node);

function backupCells(subject, backup) {
  if (!backup) return [labelled('idle', 'not scheduled'), '', ''];
  const hasProblem = problems().some((problem) => problem.kind.includes('backup') && problem.subject === subject);
  return [
    [
      labelled(backup.error ? 'bad' : hasProblem ? 'warn' : backup.at ? 'ok' : 'idle', ago(backup.at)),
      backup.error && h('p.muted', {}, 'Failed ', ago(backup.failed_at), ': ', backup.error),
    ],
    backup.size_bytes ? bytes(backup.size_bytes) : '', // 0 also stands for a size that wasn't recorded
    backup.target,
  ];
}

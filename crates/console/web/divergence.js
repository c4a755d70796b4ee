// Divergent and overwritten log tails, detected by comparing the snapshots of a group.

/** @type {LogHistory} */
export const NO_HISTORY = { replicas: new Map(), divergent: new Map(), overwritten: new Map() };

/** Returns an entry's term, unless it is compacted or beyond the end. @type {(replica: Replica, index: number) => number | undefined} */
export const termAt = ({ terms, last }, index) =>
  index <= last ? terms.findLast(([first]) => first <= index)?.[1] : undefined;

/** Returns the first index at which two logs have different terms. @type {(left: Replica, right: Replica) => number | undefined} */
function firstConflict(left, right) {
  // A conflict can only begin where a term does.
  const starts = [...left.terms, ...right.terms].map(([first]) => first).sort((a, b) => a - b);
  return starts.find((index) => {
    const terms = [termAt(left, index), termAt(right, index)];
    return !terms.includes(undefined) && terms[0] !== terms[1];
  });
}

/**
 * Returns the history after one more snapshot. A repair takes less time than lies between two snapshots, so the history
 * keeps the entries that it replaced.
 * @param {LogHistory} history
 * @param {Replica[]} current
 * @param {Missing} missing
 * @returns {LogHistory}
 */
export function trackLogs(history, current, missing) {
  // A node that is starting has no replica yet, but is still a member.
  const isKept = (/** @type {number} */ node) => node in missing || current.some((it) => it.members.includes(node));
  const replicas = new Map([...history.replicas].filter(([node]) => isKept(node)));
  for (const replica of current) replicas.set(replica.node, replica);

  // The most up-to-date log (§5.4.1) is that of the latest leader.
  const lastTerm = (/** @type {Replica} */ it) => termAt(it, it.last) ?? 0;
  const [newest] = [...replicas.values()].sort((a, b) => lastTerm(b) - lastTerm(a) || b.last - a.last);
  /** @type {LogHistory} */
  const next = { replicas, divergent: new Map(), overwritten: new Map(history.overwritten), focus: history.focus };
  for (const [node, replica] of replicas) {
    const from = firstConflict(replica, newest);
    if (from === undefined) continue;
    next.divergent.set(node, from);
    if (from !== history.divergent.get(node)) next.focus = from;
  }
  for (const replica of current) {
    const before = history.replicas.get(replica.node);
    const from = before && firstConflict(before, replica);
    if (!before || from === undefined) continue;
    next.overwritten.set(replica.node, { from, before });
    Object.assign(next, { focus: from, hasNewOverwrite: true });
  }
  const { focus = 0 } = next;
  if (![...replicas.values()].some((it) => termAt(it, focus) !== undefined)) next.focus = undefined;
  return next;
}

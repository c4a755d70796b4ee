// The events page: the nodes' journals, and the audit log.

import { subscribe } from "./api.js";
import { h } from "./dom.js";
import { capitalize, clock } from "./format.js";
import { badge, card, empty, heading, literal, loaded, missingNodes, note, select, table } from "./widgets.js";

const ROWS_MAX = 200;

/** @type {[string, string][]} */
const KINDS = Object.entries({
  "": "All events",
  election: "Elections",
  membership: "Membership changes",
  migration: "Migrations",
  backup: "Backups",
  node: "Nodes",
});

/** @type {(snapshot: AuditSnapshot) => Content} */
function auditLog({ records, without_file }) {
  const rows = records
    .slice(0, ROWS_MAX)
    .map(({ time, node, user, via, client, action }) => [
      clock(time),
      node,
      user === null ? note(`via ${via}`) : literal(user),
      client ?? "–",
      literal(action.join(" ")),
    ]);
  return [
    without_file.map((node) => h("p.notice", null, `Node ${node} does not write its audit log to a file.`)),
    rows.length
      ? table("Audit log", ["Time", "Node", "User", "Client", "Action"], rows)
      : empty("Nobody has flushed the store, or changed its users, members or settings."),
  ];
}

/** @type {Page} */
export function eventsPage(context) {
  /** @type {Feed<EventsSnapshot>} */
  const journal = subscribe(context, "events");
  /** @type {Feed<AuditSnapshot> | false} */
  const audit = context.isAdmin && subscribe(context, "audit");
  let filter = "";
  const choose = (/** @type {string} */ kind) => {
    filter = kind;
    context.redraw();
  };

  /** @type {(title: string, events: JournalEntry[]) => Content} */
  function eventList(title, events) {
    const rows = events
      .slice(0, ROWS_MAX)
      .map(({ time, kind, text }) => [
        clock(time),
        badge(kind === "election" ? "accent" : "plain", capitalize(kind)),
        h("span.wrap", null, text),
      ]);
    return rows.length ? table(title, ["Time", "Kind", "Event"], rows) : empty("No such event has occurred.");
  }

  // One decision causes dozens of migrations, which would bury it.
  /** @type {(snapshot: EventsSnapshot) => Content} */
  const clusterEvents = ({ events }) =>
    eventList(
      "Events",
      events.filter(({ kind }) => (filter ? kind === filter : kind !== "migration")),
    );
  /** @type {(snapshot: EventsSnapshot) => Content} */
  const migrations = ({ events }) =>
    eventList(
      "Slot migrations",
      events.filter(({ kind }) => kind === "migration"),
    );

  return () => [
    heading("Events", select("Kind of event", KINDS, filter, choose)),
    missingNodes(journal.data?.missing),
    card("Cluster", note("Since each node started"), loaded(journal, clusterEvents)),
    !filter &&
      journal.data?.events.some(({ kind }) => kind === "migration") &&
      card("Slot migrations", null, loaded(journal, migrations)),
    card("Audit log", null, audit ? loaded(audit, auditLog) : empty("This needs a user with the @admin category.")),
  ];
}

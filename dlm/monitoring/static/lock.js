// The view of one lock: why it waits, who holds it, its queue and its history.

import { byId, chip, count, html, number, show, small, table } from "./dom.js";
import { lockLink, permitsInUse, program, unitOf, waitTone } from "./locks.js";

const MAX_BESIDE = 5;
const TONES = { granted: "ok", converted: "ok", waiting: "warning", refused: "critical", lost: "critical",
  broken: "critical", expired: "critical", orphaned: "critical", suspended: "warning" };
const RECIPES = {
  semaphore: { wanted: "permit", reason: "Each request waits until any of the holders releases its permit." },
  election: { held: "leader", wanted: "leadership", reason: "The candidates are on standby until the leader's term ends." },
  shards: { wanted: "shard", reason: "Each request waits until a worker has handed over one of its shards." },
  registry: { held: "registered" },
  workers: { held: "registered" },
};

const none = (text) => html("p", { class: "none" }, text);
const more = (all, shown) => all > shown.length && none(`And ${number(all - shown.length)} more.`);
const fence = (row) => row.fence && small(row.fence);

// The last column is left out if no row has a remark.
const remarked = (columns, rows) => rows.some((row) => row.at(-1))
  ? table([...columns, "Remark"], rows) : table(columns, rows.map((row) => row.slice(0, -1)));

// Neighbours in a queue that differ only in their times share a row, which has the longest time.
function merged(waiters) {
  const rows = [], key = (row) => JSON.stringify({ ...row, since: null });
  waiters.forEach((row, index) => {
    if (index > 0 && key(row) === key(waiters[index - 1])) rows.at(-1).last += 1;
    else rows.push({ ...row, first: index + 1, last: index + 1 });
  });
  return rows;
}

// `lock` is null before the first answer.
export function showLock(lock, { cluster: { node: seenFrom }, locks }) {
  const kind = lock?.recipe?.kind, recipe = RECIPES[kind];
  const place = [lock?.job ? "periodic job" : kind, `in lockspace ${lock?.space}`].filter(Boolean).join(" ");
  show("heading", lock?.name ? [html("code", {}, lock.recipe?.name ?? lock.name), " ", small(place)] : "");
  show("summary", !lock ? "Asking the daemon…" : lock.problem ?? lock.missing ?? summary(lock));
  if (!lock?.events) return;
  byId("why").hidden = !lock.waiting && lock.withheld.length === 0;
  byId("queue").hidden = !lock.held && !lock.waiting && lock.suspended.length === 0;
  show("reasons", reasons(lock, locks.waits ?? []));
  const held = (row) => lock.permits ? `${unitOf(kind)} ${row.permit}` : recipe?.held ?? row.mode;
  show("holders", remarked(["Program", "Mode", "Held for", "Fence"], [
    ...lock.holders.map((row) => [program(row), chip("ok", held(row)), row.since, fence(row), row.remark]),
    ...lock.suspended.map((row) => [program(row), chip("warning", row.mode), null, fence(row), row.remark]),
  ]) || none("No holders."),
  more(lock.held, lock.holders));
  show("waiters", remarked(["Program", "Position", "Wants", "Waited"], merged(lock.waiters).map((row) => [
    program(row), row.first === row.last ? row.first : `${row.first}–${row.last}`,
    chip(waitTone(kind), recipe?.wanted ?? row.asked), row.since,
    [row.mode && `holds ${row.mode}`, row.remark].filter(Boolean).join(", "),
  ])) || none("No requests are waiting."), more(lock.waiting, lock.waiters));
  // The events of a semaphore's lock would show each first waiter as a holder.
  byId("past").hidden = Boolean(lock.permits);
  show("events", remarked(["When", "Event", "Mode", "Program", "Fence"], lock.events.map((row) => [
    `${row.ago} ago`,
    ...row.place ? [small(row.place), null, null, null, null]
      : [chip(TONES[row.what] ?? "unknown", row.what), row.mode, program(row), fence(row), row.remark],
  ])));
  show("events-note", lock.events.length === 0 ? `${seenFrom} has recorded no events for this name.`
    : `The latest events recorded by ${seenFrom}. None are recorded while the name is private to another node.`);
}

function summary({ known, owner, held, waiting, holders, suspended, recipe, permits, job }) {
  if (!known) return `Only ${owner} knows the locks on this name, and it cannot be queried.`;
  if (job) {
    const isRunning = holders.some((row) => row.mode === "EX");
    return [
      chip(isRunning ? "ok" : "unknown", isRunning ? "running" : "not running"),
      chip(job.succeeded ? "ok" : isRunning ? "unknown" : "warning", job.text), job.started && small(job.started),
    ];
  }
  if (!held && !waiting && suspended.length > 0) {
    return [chip("warning", "suspended"), " Its program can resume it until a conflicting request arrives."];
  }
  if (!held && !waiting) return "Nobody holds this name or waits for it.";
  if (recipe?.kind === "election") {
    return [chip("ok", "has a leader"), chip("unknown", count(waiting, "standby candidate"))];
  }
  const modes = [...new Set(holders.map((row) => row.mode))].join(", ");
  const holding = permits ? permitsInUse(permits, unitOf(recipe?.kind))
    : RECIPES[recipe?.kind]?.held ? count(held, "registration") : `${count(held, "holder")}: ${modes}`;
  return [
    chip(held ? "ok" : "unknown", held ? holding : "no holder"),
    chip(waiting ? waitTone(recipe?.kind) : "unknown", waiting ? `${number(waiting)} waiting` : "no waiters"),
  ];
}

function reasons({ withheld, blockers, behind, recipe }, waits) {
  const reason = RECIPES[recipe?.kind]?.reason;
  const found = [
    ...withheld.map(({ text, remedy }) => html("p", { class: "warning" }, text, small(`→ ${remedy}`))),
    reason && html("p", {}, reason),
    !reason && blockers.length > 0 && html("ul", {}, blockers.map((who) => blocker(who, waits))),
    !reason && behind && html("p", {}, "Some requests wait only for earlier ones in the queue."),
  ].filter(Boolean);
  return found.length > 0 ? found : none("This node knows of no conflicting lock.");
}

// The daemon follows the thread that owns a lock. The graph shows whole programs, so their other waits are named.
function blocker(who, waits) {
  const holds = who.mode ? [" holds ", chip("ok", who.mode), who.held ? ` for ${who.held}` : ""]
    : " is ahead in the queue";
  const beside = waits.filter((each) => ["node", "pid", "program"].every((key) => each[key] === who[key]));
  const then = who.then.length > 0 ? who.then.map((row) => wait(row, waits))
    : beside.slice(0, MAX_BESIDE).map((row) =>
      html("li", {}, `and another of its threads or tasks has waited ${row.waited} for `, wanted(row)));
  return html("li", {}, program(who), holds,
    then.length > 0 ? html("ul", {}, then) : who.mode && [" and ", html("b", {}, "is not waiting for a lock")]);
}

const wanted = (row) => [
  chip("warning", row.asked), " on ", lockLink(row), row.space !== "default" && small(` in lockspace ${row.space}`),
];

function wait(row, waits) {
  if (row.closed) return html("li", {}, "and waits in a restricted lockspace");
  return html("li", {}, `and has waited ${row.waited} for `, wanted(row),
    row.cycle ? [" ", chip("critical", "a cycle")] : row.again && small(" (see above)"),
    row.by.length > 0 && html("ul", {}, row.by.map((who) => blocker(who, waits)),
      row.others > 0 && html("li", {}, small(`and ${number(row.others)} more`))));
}

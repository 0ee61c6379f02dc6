// The waits, and the names that a search has found.

import { lockAddress, nodeAddress } from "./address.js";
import { byId, chip, count, html, number, show, small, table } from "./dom.js";
import { graph } from "./graph.js";

let nodeNames = new Set();
export const knowNodes = (nodes) => { nodeNames = new Set(nodes.map((node) => node.name)); };

const code = (text) => html("code", { class: "text" }, text);
const nodeLink = (name) => nodeNames.has(name) ? html("a", { href: nodeAddress(name) }, name) : name;
export const lockLink = ({ name, path }) => html("a", { href: lockAddress(path) }, code(name));
export const program = (who, remark = null) => html("span", { class: "text" }, who.program, " ",
  html("small", {}, who.pid ? `pid ${who.pid} on ` : "via ", nodeLink(who.node),
    who.how === "ahead" && ", ahead in the queue", remark));
const more = (others) => others > 0 && small(`and ${number(others)} more`);

// A standby candidate and the next owner of a shard wait by design, so they are not marked as a problem.
export const waitTone = (recipe) => ["election", "shards"].includes(recipe) ? "unknown" : "warning";
export const unitOf = (recipe) => recipe === "shards" ? "shard" : "permit";

export const requests = (waits) => waits.reduce((sum, wait) => sum + wait.requests, 0);
export const permitsInUse = ({ used, size }, unit) =>
  `${size === null ? count(used, unit) : `${number(used)} of ${count(size, unit)}`} in use`;

export const waitsTable = (waits) =>
  table(["Name", "Lockspace", "Waited", "Wants", "Program", "Waits for"], waits.map((wait) => [
    lockLink(wait), code(wait.space), wait.waited,
    [chip("warning", wait.asked), wait.requests > 1 && small(count(wait.requests, "request"))], program(wait),
    [...wait.by.map((who) => program(who)), more(wait.others)],
  ]));

export function showWaits(locks) {
  const waits = locks.waits ?? [], area = byId("graph");
  const room = byId("waiting").querySelector("h2").clientWidth; // an empty area has no width
  show("graph", waits.length > 0 && graph(locks.graph, room));
  show("waits", waitsTable(waits));
  show("waits-note", locks.problem ?? remarks(locks, area.scrollWidth > area.clientWidth).filter(Boolean).join(" "));
}

function remarks({ waits, total, hidden, standbys, graph: { drawn, arrows } }, isTooWide) {
  const listed = requests(waits);
  return [
    total === 0 && "No request waits for another lock.",
    arrows.some((each) => each.cycle) && "Red arrows form a cycle: a deadlock, unless another thread releases a lock.",
    isTooWide && "Scroll sideways to see the whole graph.",
    drawn < listed && `The graph shows ${drawn} of ${number(total)} requests.`,
    listed + hidden < total && `The table shows the ${listed} longest waits of ${number(total)}.`,
    hidden > 0 && `Not shown: ${count(hidden, "request")} in restricted lockspaces.`,
    standbys > 0 && `Not counted: ${count(standbys, "standby candidate")} for elections or shards.`,
  ];
}

function holding({ known, mode, holders, others, permits, job }) {
  if (!known) return small("unknown: its node cannot be queried");
  const unit = unitOf(mode);
  const state = permits ? permitsInUse(permits, unit) : job && `${holders.length > 0 ? "" : "nobody; "}${job.text}`;
  const numbered = holders.map((who) => program(who, permits && `, ${unit} ${who.permit}`));
  return [...numbered, more(others), state ? html("small", { class: "text" }, state) : null];
}

export function showNames(names) {
  show("names", table(["Name", "Lockspace", "Mode", "Held by", "Held for", "Waiting", "Fence"], names.map((row) => [
    lockLink(row), code(row.space), row.mode && chip("ok", row.mode), holding(row), row.held,
    row.waiters ? chip(waitTone(row.mode), number(row.waiters) + (row.mode === "election" ? " on standby" : "")) : null,
    row.fence && small(row.fence),
  ])));
}

// Waits as a graph and a table, and the names that a search has found.

import { lockAddress, nodeAddress } from "./address.js";
import { arrowHead, chip, count, html, number, shorten, show, small, svg, table } from "./dom.js";

const WIDTH = 160, HEIGHT = 42, COLUMN = 232, ROW = 58;
const GAP = 12, LEVEL = 80; // of the upright graph

export const phone = matchMedia("(max-width: 700px)");
let nodeNames = new Set();
export const knowNodes = (nodes) => { nodeNames = new Set(nodes.map((node) => node.name)); };

const code = (text) => html("code", { class: "text" }, text);
const nodeLink = (name) => nodeNames.has(name) ? html("a", { href: nodeAddress(name) }, name) : name;
export const lockLink = ({ name, path }) => html("a", { href: lockAddress(path) }, code(name));
export const program = (who) => html("span", { class: "text" }, who.program, " ",
  html("small", {}, who.pid ? `pid ${who.pid} on ` : "via ", nodeLink(who.node),
    who.how === "ahead" && ", ahead in the queue"));
const programs = (some, others) => [...some.map(program), others > 0 && small(`and ${number(others)} more`)];

// A standby candidate waits by design, so it is not marked as a problem.
export const waitTone = (recipe) => recipe === "election" ? "unknown" : "warning";

export const waitsTable = (waits) =>
  table(["Name", "Lockspace", "Waited", "Wants", "Program", "Waits for"], waits.map((wait) => [
    lockLink(wait), code(wait.space), wait.waited, chip(waitTone(wait.recipe), wait.asked), program(wait),
    programs(wait.by, wait.others),
  ]));

export function showWaits(locks) {
  const waits = locks.waits ?? [];
  show("graph", waits.length > 0 && graph(locks.graph));
  show("waits", waitsTable(waits));
  show("waits-note", locks.problem ?? remarks(locks).filter(Boolean).join(" "));
}

function remarks({ waits, total, hidden, graph: { drawn, arrows } }) {
  return [
    total === 0 && "No request waits for another lock.",
    arrows.some((each) => each.cycle) && "Red arrows form a cycle: a deadlock, unless another thread releases a lock.",
    drawn < waits.length && `The graph shows ${drawn} of ${number(total)} requests.`,
    waits.length + hidden < total && `The table shows the ${waits.length} longest waits of ${number(total)}.`,
    hidden > 0 && `Not shown: ${count(hidden, "request")} in restricted lockspaces.`,
  ];
}

export function showNames(names) {
  show("names", table(["Name", "Lockspace", "Mode", "Held by", "Held for", "Waiting", "Fence"], names.map((row) => [
    lockLink(row), code(row.space), row.mode && chip("ok", row.mode),
    row.known ? programs(row.holders, row.others) : small("unknown: its node cannot be queried"),
    row.held, row.waiters ? chip(waitTone(row.mode), number(row.waiters)) : null, row.fence && small(row.fence),
  ])));
}

// On a phone the graph stands upright: the programs in the way are at the top.
function graph({ boxes, arrows }) {
  const upright = phone.matches;
  const placed = boxes.map((each) => ({
    ...each,
    x: 1 + (upright ? each.row * (WIDTH + GAP) : each.column * COLUMN),
    y: 1 + HEIGHT / 2 + (upright ? each.column * LEVEL : each.row * ROW),
  }));
  const width = Math.max(...placed.map(({ x }) => x)) + WIDTH + 10;
  const height = Math.max(...placed.map(({ y }) => y)) + 36;
  return svg("svg", { width, height, role: "group", "aria-label": "Graph of the waits in the following table" },
    arrows.map((each) => (upright ? arrowUp : arrow)(placed[each.from], placed[each.to], each)), placed.map(box));
}

function box({ kind, title, detail, path, x, y }) {
  return svg(path ? "a" : "g", path ? { class: kind, href: lockAddress(path) } : { class: kind },
    svg("title", {}, `${title}\n${detail}`),
    svg("rect", { x, y: y - HEIGHT / 2, width: WIDTH, height: HEIGHT, rx: kind === "lock" ? HEIGHT / 2 : 6 }),
    svg("text", { class: "title", x: x + WIDTH / 2, y: y - 8 }, shorten(title, 19)),
    svg("text", { class: "detail", x: x + WIDTH / 2, y: y + 9 }, shorten(detail, 23)));
}

function arrowUp(from, to, { label, cycle }) {
  const direct = to.column === from.column - 1, top = from.y - HEIGHT / 2, end = to.y + HEIGHT / 2 + 2;
  const start = from.x + WIDTH / 2, tip = to.x + (direct ? WIDTH / 2 : WIDTH - 30);
  const d = direct
    ? `M${start} ${top} V${end + 12} H${tip} v-6`
    : `M${from.x + WIDTH} ${from.y} h${GAP / 2} V${end + 12} H${tip} v-6`;
  return svg("g", { class: `arrow ${cycle ? "critical" : ""}` },
    svg("title", {}, label),
    svg("path", { class: "line", d }),
    arrowHead(tip, end, -Math.PI / 2),
    direct && svg("text", { class: "detail start", x: start + 6, y: top - 11 }, label));
}

// An arrow that does not lead to the next column on the left runs through the gaps between the boxes.
function arrow(from, to, { label, cycle }) {
  const end = to.x + WIDTH + 2, direct = to.column === from.column - 1;
  const below = (each) => each.y + ROW / 2 + 3, gap = from.x + WIDTH + 8, middle = to.x + WIDTH / 2;
  const labelY = from.y + (from.row === to.row ? -9 : 9);
  const d = direct
    ? `M${from.x} ${from.y} C${end + 20} ${from.y} ${from.x - 20} ${to.y} ${end + 6} ${to.y}`
    : `M${from.x + WIDTH - 24} ${from.y} V${below(from)} ${from.row === to.row ? "" : `H${gap} V${below(to)}`}
       H${middle} v-4`;
  return svg("g", { class: `arrow ${cycle ? "critical" : ""}` },
    svg("title", {}, label),
    svg("path", { class: "line", d }),
    direct ? arrowHead(end, to.y, Math.PI) : arrowHead(middle, to.y + HEIGHT / 2 + 1, -Math.PI / 2),
    direct && from.row >= to.row && svg("text", { class: "detail", x: from.x - 26, y: labelY }, label));
}

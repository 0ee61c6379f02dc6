// Waits as a graph and a table, and the names that a search has found.

import { arrowHead, chip, count, html, number, shorten, show, small, svg, table } from "./dom.js";

const WIDTH = 160, HEIGHT = 42, COLUMN = 232, ROW = 58;

const name = (text) => html("code", { class: "text" }, text);
const program = (who) => html("span", { class: "text" },
  who.program, " ", small(`pid ${who.pid} on ${who.node}${who.how === "ahead" ? ", ahead in the queue" : ""}`));
const programs = (some, others) => [...some.map(program), others > 0 && small(`and ${number(others)} more`)];

export function showWaits(locks) {
  const waits = locks.waits ?? [];
  show("graph", waits.length > 0 && graph(locks.graph));
  show("waits", table(["Waited", "Program", "Wants", "Name", "Lockspace", "Waits for"], waits.map((wait) => [
    wait.waited, program(wait), chip("warning", wait.asked), name(wait.name), name(wait.space),
    programs(wait.by, wait.others),
  ])));
  show("waits-note", locks.problem ?? remarks(locks).filter(Boolean).join(" "));
}

function remarks({ waits, total, hidden, graph: { drawn, arrows } }) {
  return [
    total === 0 && "No request waits for another lock.",
    arrows.some((each) => each.cycle) && "Red arrows form a cycle: a deadlock, unless another thread releases a lock.",
    drawn < waits.length && `The graph has ${drawn} of ${number(total)} requests.`,
    waits.length + hidden < total && `The table has the ${waits.length} longest waits of ${number(total)}.`,
    hidden > 0 && `Not shown: ${count(hidden, "request")} in closed lockspaces.`,
  ];
}

export function showNames(names) {
  show("names", table(["Name", "Lockspace", "Mode", "Held by", "For", "Waiting", "Fence"], names.map((row) => [
    name(row.name), name(row.space), row.mode && chip("ok", row.mode),
    row.known ? programs(row.holders, row.others) : small("not known: its node cannot be asked"),
    row.held, row.waiters ? chip("warning", number(row.waiters)) : null, small(row.fence),
  ])));
}

function graph({ boxes, arrows }) {
  const placed = boxes.map((each) => ({ ...each, x: each.column * COLUMN + 1, y: each.row * ROW + HEIGHT / 2 + 1 }));
  const width = Math.max(...placed.map(({ x }) => x)) + WIDTH + 10, height = Math.max(...placed.map(({ y }) => y)) + 36;
  return svg("svg", { width, height, role: "img", "aria-label": "The waits of the following table" },
    arrows.map((each) => arrow(placed[each.from], placed[each.to], each)), placed.map(box));
}

function box({ kind, title, detail, x, y }) {
  return svg("g", { class: kind },
    svg("title", {}, `${title}\n${detail}`),
    svg("rect", { x, y: y - HEIGHT / 2, width: WIDTH, height: HEIGHT, rx: kind === "lock" ? HEIGHT / 2 : 6 }),
    svg("text", { class: "title", x: x + WIDTH / 2, y: y - 8 }, shorten(title, 19)),
    svg("text", { class: "detail", x: x + WIDTH / 2, y: y + 9 }, shorten(detail, 23)));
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

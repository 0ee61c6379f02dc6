// Draws the graph of waits. vsync web has placed its boxes and arrows on a grid.

import { lockAddress } from "./address.js";
import { arrowHead, shorten, svg } from "./dom.js";

const WIDEST = 160, NARROWEST = 106, HEIGHT = 42;
const LENGTH = 72, UPRIGHT_LENGTH = 54; // of an arrow between neighbours
const GAP = 12; // between boxes that no arrow connects
const SCROLLBAR = 18; // may appear only after the graph is drawn
const ASIDE = 13; // an arrow that closes a cycle runs beside the others

// Each connected part is a picture of its own, so that the parts can wrap. `room` is the available width.
export function graph({ boxes, arrows }, room) {
  return [...new Set(boxes.map((each) => each.group))].map((group) => part(
    boxes.filter((each) => each.group === group),
    arrows.map((each) => ({ ...each, from: boxes[each.from], to: boxes[each.to] }))
      .filter((each) => each.from.group === group),
    room - SCROLLBAR,
  ));
}

function part(boxes, arrows, room) {
  const cells = [...boxes.map((each) => [each.column, each.row]), ...arrows.flatMap((each) => each.way)];
  const layout = grid(cells, room);
  const size = { width: layout.width + 2, height: layout.height + 8 };
  return svg("svg", { ...size, role: "group", "aria-label": "Graph of the waits in the following table" },
    arrows.map((each) => arrow(each, layout)),
    arrows.filter((each) => each === arrows.find(({ from, label }) => from === each.from && label === each.label))
      .map((each) => label(each, layout)),
    boxes.map((each) => box(each, layout)));
}

// Boxes become narrower to fit. If that is not enough, the graph stands upright, with the blockers at the top.
function grid(cells, room) {
  const first = Math.min(...cells.map(([, row]) => row));
  const rows = Math.max(...cells.map(([, row]) => row)) - first + 1;
  const columns = Math.max(...cells.map(([column]) => column)) + 1;
  const lying = (room + LENGTH) / columns - LENGTH, standing = (room + GAP) / rows - GAP;
  const upright = lying < NARROWEST && standing > lying;
  const boxWidth = Math.floor(Math.max(NARROWEST, Math.min(WIDEST, upright ? standing : lying)));
  const [depth, breadth, length] = upright ? [HEIGHT, boxWidth, UPRIGHT_LENGTH] : [boxWidth, HEIGHT, LENGTH];
  const turned = (along, across) => upright ? [across, along] : [along, across];
  const [width, height] = turned(columns * (depth + length) - length, rows * (breadth + GAP) - GAP);
  // A point of a cell: `side` is -1 towards the first column, 0 in the middle, and 1 towards the last column.
  const point = ([column, row], side, aside = 0) => turned(
    1 + column * (depth + length) + depth * (1 + side) / 2,
    1 + (row - first) * (breadth + GAP) + breadth / 2 + aside);
  return { width, height, boxWidth, upright, point, first };
}

function box({ kind, title, detail, path, column, row }, { boxWidth, point }) {
  const [x, y] = point([column, row], 0), rx = kind === "lock" ? HEIGHT / 2 : 6;
  return svg(path ? "a" : "g", path ? { class: kind, href: lockAddress(path) } : { class: kind },
    svg("title", {}, `${title}\n${detail}`),
    svg("rect", { x: x - boxWidth / 2, y: y - HEIGHT / 2, width: boxWidth, height: HEIGHT, rx }),
    svg("text", { class: "title", x, y: y - 8 }, shorten(title, Math.floor((boxWidth - 10) / 7.4))),
    svg("text", { class: "detail", x, y: y + 9 }, shorten(detail, Math.floor((boxWidth - 8) / 6.4))));
}

// The start and the end of each piece of an arrow that lies between two columns.
function pieces({ from, to, way }, { point, upright }) {
  const side = Math.sign(to.column - from.column), aside = side > 0 ? ASIDE * (upright ? 2.5 : 1) : 0;
  const cells = [[from.column, from.row], ...way, [to.column, to.row]];
  return cells.slice(1).map((cell, index) => [point(cells[index], side, aside), point(cell, -side, aside)]);
}

function arrow(each, layout) {
  const all = pieces(each, layout), { upright } = layout, side = Math.sign(each.to.column - each.from.column);
  const moved = ([x, y], distance) => upright ? [x, y + side * distance] : [x + side * distance, y];
  const d = all.map(([start, end], index) =>
    `${index ? "L" : "M"}${start} C${moved(start, 30)} ${moved(end, -36)} ${moved(end, -8)}`).join(" ");
  return svg("g", { class: `arrow ${each.cycle ? "critical" : ""}` },
    svg("title", {}, each.label),
    svg("path", { class: "line", d }),
    arrowHead(...moved(all.at(-1)[1], -2), upright ? side * Math.PI / 2 : side > 0 ? 0 : Math.PI));
}

// A label lies near the start of its arrow, because arrows that cross do so in the middle.
function label(each, layout) {
  const [[x, y], [endX, endY]] = pieces(each, layout)[0];
  const isBelow = each.to.column > each.from.column || each.from.row > layout.first;
  const place = layout.upright ? { x: x + (endX - x) * 0.3, y: y + (endY - y) * 0.38 }
    : { x: x + (endX - x) * 0.42, y: y + (endY - y) * 0.3 + (endY !== y ? 0 : isBelow ? 9 : -9) };
  return svg("text", { class: "detail label", ...place }, each.label);
}

// The picture of the ring. Every node keeps its place; the token's way leads past absent ones.

import { nodeAddress } from "./address.js";
import { arrowHead, shorten, svg } from "./dom.js";

const WIDTH = 430;

export const toneOf = (node) => ({ member: "ok", forming: "warning" })[node.state] ?? "critical";

export function ring(cluster) {
  const { nodes } = cluster;
  const radius = nodes.length > 8 ? 124 : 88, size = Math.min(16, 220 / nodes.length);
  const places = nodes.map((node, index) => {
    const angle = 2 * Math.PI * index / nodes.length - Math.PI / 2;
    return { node, index, angle, x: radius * Math.cos(angle), y: radius * Math.sin(angle) };
  });
  const members = places.filter((place) => place.node.member);
  const running = places.filter(({ node }) => node.member || node.uptime);
  const tone = cluster.primary ? "ok" : "critical", half = radius + 42;
  const steps = members.length < 2 ? [] : members.map((from, index) => {
    const to = members[(index + 1) % members.length];
    const neighbours = (from.index + 1) % nodes.length === to.index;
    return svg("g", { class: `arc ${tone}` }, neighbours ? arc(from, to, radius, size) : chord(from, to, size, 0.6));
  });
  const label = `The ring: ${members.map((place) => place.node.name).join(", ")}`;
  return svg("svg", { viewBox: `${-WIDTH / 2} ${-half} ${WIDTH} ${2 * half}`, role: "group", "aria-label": label },
    running.flatMap((to) => running.map((from) => faultyPath(from, to, size))),
    steps,
    places.map((place) => disc(place, radius, size)));
}

function arc(from, to, radius, size) {
  const gap = (size + 4) / radius, end = to.angle - gap;
  const at = (angle) => [radius * Math.cos(angle), radius * Math.sin(angle)];
  const d = `M${at(from.angle + gap)} A${radius} ${radius} 0 0 1 ${at(end - 5 / radius)}`;
  return [svg("path", { class: "line", d }), arrowHead(...at(end), end + Math.PI / 2 - 4 / radius)];
}

// A curve through the inside. With a `bend` of 1 it is straight; with 0 it leans to the centre.
function chord(from, to, size, bend) {
  const x = bend * (from.x + to.x) / 2, y = bend * (from.y + to.y) / 2;
  const angle = (place) => Math.atan2(place.y - y, place.x - x);
  const before = (place, gap) => [place.x - gap * Math.cos(angle(place)), place.y - gap * Math.sin(angle(place))];
  const d = `M${before(from, size + 4)} Q${x} ${y} ${before(to, size + 9)}`;
  return [svg("path", { class: "line", d }), arrowHead(...before(to, size + 4), angle(to))];
}

function faultyPath(from, to, size) {
  const state = to.node.paths[from.node.id];
  return ["broken", "degraded"].includes(state) && svg("g", { class: `path ${state}` },
    svg("title", {}, `${from.node.name} to ${to.node.name}: ${state}`), chord(from, to, size, 0.2));
}

function disc({ node, x, y }, radius, size) {
  const side = x > 1 ? "start" : x < -1 ? "end" : "", out = (radius + size + 6 + 10 * Math.abs(y) / radius) / radius;
  const room = side ? Math.floor((WIDTH / 2 - Math.abs(x * out)) / 7) : 15;
  return svg("a", { href: nodeAddress(node.name), class: `node ${toneOf(node)} ${node.local ? "local" : ""}` },
    svg("title", {}, `${node.name}, ${node.why || node.state}`),
    svg("circle", { cx: x, cy: y, r: size }),
    svg("text", { class: "number", x, y }, node.id),
    svg("text", { class: side, x: x * out, y: y * out }, shorten(node.name, room)));
}

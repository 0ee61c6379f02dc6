// The view of one node. All of it but the list of locks comes from the state that the overview has, too.

import { nodeAddress } from "./address.js";
import { PATHS, view } from "./cluster.js";
import { chip, html, show, small, table } from "./dom.js";
import { requests, waitsTable } from "./locks.js";
import { toneOf } from "./ring.js";

const HEARD = { fine: "yes", degraded: "a link is down", broken: "no", unknown: "unknown" };

// `node` is undefined if the cluster has none of this name.
export function showNode(name, node, { cluster, locks }) {
  show("heading", node ? [name, " ", small(`node ${node.id}`)] : "No such node");
  if (!node) {
    const names = cluster.nodes.map((each) => each.name).join(", ");
    show("summary", `This node was removed, or has never been in this cluster. The nodes are ${names}.`);
    return;
  }
  show("summary", chip(toneOf(node), node.state), " ", node.why);
  show("facts", facts(node, cluster).filter(([, text]) => text).flatMap(([title, text]) =>
    [html("dt", {}, title), html("dd", {}, text)]));
  const others = cluster.nodes.filter((each) => each !== node);
  const heard = (state) => chip(state, `${PATHS[state][0]} ${HEARD[state]}`);
  show("paths", table(["Node", `${name} hears it`, `It hears ${name}`], others.map((other) => [
    html("a", { href: nodeAddress(other.name) }, other.name),
    heard(node.paths[other.id]), heard(other.paths[node.id]),
  ])) || small("There is no other node."));
  const named = (each) => ({ ...each, text: each.text.replace("this node", () => cluster.node) });
  const views = cluster.history.filter((each) => node.local || each.changed.includes(node.id));
  show("node-history", views.length > 0 ? views.map(named).map(view) : html("li", {}, small("None recently.")));
  const waits = (locks.waits ?? []).filter((wait) => [wait, ...wait.by].some((who) => who.node === name));
  const loaded = requests(locks.waits ?? []), some = locks.total > loaded ? ` among the ${loaded} waits loaded` : "";
  show("node-waits", waitsTable(waits));
  show("node-waits-note", locks.problem ?? (waits.length === 0 ? `None${some}.` : some && `Only those${some}.`));
}

function facts(node, { margin, node: seenFrom }) {
  const links = node.links.map((link) =>
    html("div", {}, chip(link.up ? "ok" : "critical", link.text), small(link.detail)));
  const fails = margin?.needed.includes(node.name) ? chip("warning", "the quorum is lost") : "the quorum is retained";
  return [
    ["Address", node.address],
    ["Votes", String(node.votes)],
    ["If it fails", margin && node.member && fails],
    ["Version", node.version],
    ["Uptime", node.uptime],
    ...node.host,
    [`From ${seenFrom}`, links.length > 0 && links],
  ];
}

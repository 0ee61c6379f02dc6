// Findings, figures, nodes, paths and views.

import { nodeAddress } from "./address.js";
import { chip, count, html, number, shorten, show, small, table } from "./dom.js";
import { ring, toneOf } from "./ring.js";

export const PATHS = {
  fine: ["●", "hears"],
  degraded: ["◐", "has a link down to"],
  broken: ["✕", "does not hear"],
  unknown: ["?", "has not reported whether it hears"],
};

export function showFindings(findings) {
  show("findings", findings.map(({ level, cause, uncertainty, remedy }) =>
    html("li", { class: level }, html("b", {}, level), html("span", {}, cause),
      small(`${uncertainty ? `Unsure: ${uncertainty}. ` : ""}→ ${remedy}`))));
}

export function showCluster(cluster, locks) {
  show("title", cluster.name, " ", small(`seen from ${cluster.node}`));
  show("figures", figures(cluster, locks));
  show("ring", ring(cluster));
  const columns = ["Name", "Id", "State", "Version", "Uptime", "Pauses", "Links from here"];
  show("nodes", table(columns, cluster.nodes.map(nodeCells)));
  show("matrix", matrix(cluster.nodes));
  show("history", cluster.history.map(view));
}

function figures(cluster, locks) {
  const members = cluster.nodes.filter((node) => node.member).length, all = cluster.nodes.length;
  const { margin } = cluster;
  const since = cluster.view ? `for ${cluster.since}, ${cluster.ring}` : "no view yet";
  return [
    ["Quorum", cluster.primary ? "Primary" : "None", cluster.votes, cluster.primary ? "ok" : "critical"],
    ["Members", `${members} of ${all}`, since, members < all ? "warning" : ""],
    margin ? ["Fault tolerance", count(margin.nodes, "node"), margin.text, margin.nodes ? "" : "warning"]
      : ["Fault tolerance", "–", "there is no quorum"],
    ["Lock table entries", number(cluster.names), "some are internal or idle"],
    ["Waiting requests", number(locks.total), locks.waits?.length ? `for up to ${locks.waits[0].waited}` : ""],
    ["Grants per second", number(cluster.grants_per_s), "on this node"],
  ].map(([title, value, detail, tone = ""]) =>
    html("div", { class: tone }, html("dt", {}, title), html("dd", {}, html("strong", {}, value), small(detail))));
}

function nodeCells(node) {
  const links = node.links.map((link) => chip(link.up ? "ok" : "critical", link.text, link.detail));
  return [
    html("a", { href: nodeAddress(node.name), title: node.address }, node.name),
    small(node.id),
    [chip(toneOf(node), node.state), node.why && html("small", { class: "text" }, node.why)],
    node.version, node.uptime, node.pauses,
    node.local ? small("this node") : links,
  ];
}

function matrix(nodes) {
  const cell = (node, sender) => {
    if (node === sender) return html("td", {});
    const state = node.paths[sender.id], [sign, words] = PATHS[state], title = `${node.name} ${words} ${sender.name}`;
    return html("td", { class: state, title, "aria-label": title }, sign);
  };
  return html("table", {},
    html("thead", {}, html("tr", {}, html("td", {}), nodes.map((node) => html("th", { title: node.name }, node.id)))),
    html("tbody", {}, nodes.map((node) => html("tr", {},
      html("th", { scope: "row" }, `${shorten(node.name, 13)} · ${node.id}`),
      nodes.map((sender) => cell(node, sender))))));
}

export function view({ id, ago, primary, members, left, text }) {
  return html("li", { class: !primary ? "critical" : left ? "warning" : "ok", title: `view ${id}` },
    small(`${ago} ago`), html("i", {}), html("span", {}, text),
    small(count(members, "member") + (primary ? "" : ", no quorum")));
}

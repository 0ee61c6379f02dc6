// Makes and updates elements. Strings always become text nodes, so no name is ever read as HTML.

export const byId = (id) => document.getElementById(id);

const maker = (namespace) => (name, attributes, ...children) => {
  const element = document.createElementNS(namespace, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children.flat().filter((child) => child !== null && child !== false));
  return element;
};
export const html = maker("http://www.w3.org/1999/xhtml");
export const svg = maker("http://www.w3.org/2000/svg");

// Changes only what differs, so focus, scrolling and selected text stay.
export function show(id, ...children) {
  update(byId(id), html("div", {}, ...children.filter((child) => child !== "")));
}

function update(parent, wanted) {
  const children = [...wanted.childNodes];
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
  children.forEach((child, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(child);
    else if (old.cloneNode().isEqualNode(child.cloneNode())) update(old, child);
    else old.replaceWith(child);
  });
}

export const small = (text) => html("small", {}, text);
export const chip = (tone, text, title = "") => html("span", { class: `chip ${tone}`, title }, text);
export const number = (value) => value?.toLocaleString("en") ?? "–";
export const count = (value, thing) => `${number(value)} ${thing}${value === 1 ? "" : "s"}`;

// A narrow screen has no titles above the columns, so each cell knows its own.
export function table(columns, rows) {
  const cell = (content, index) => content === null || content === undefined || content === ""
    ? html("td", { class: "blank" }, "–")
    : html("td", { "data-title": columns[index] }, html("div", {}, content));
  return rows.length > 0 && html("table", { class: "rows" },
    html("thead", {}, html("tr", {}, columns.map((column) => html("th", { scope: "col" }, column)))),
    html("tbody", {}, rows.map((row) => html("tr", {}, row.map(cell)))));
}

// Cuts out the middle, as names often differ at the end. Letters of East Asia are twice as wide.
export function shorten(text, width) {
  const letters = [...text], most = /[\u2e80-\uffff]/.test(text) ? width >> 1 : width, half = (most - 1) >> 1;
  return letters.length <= most ? text : [...letters.slice(0, half), "…", ...letters.slice(-half)].join("");
}

export function arrowHead(x, y, angle) {
  const transform = `translate(${x} ${y}) rotate(${angle * 180 / Math.PI})`;
  return svg("path", { class: "head", d: "M1 0 L-8 -4.5 L-8 4.5 Z", transform });
}

export function duration(ms) {
  const s = Math.floor(ms / 1000);
  return s < 120 ? `${s} s` : s < 7200 ? `${Math.floor(s / 60)} min` : `${Math.floor(s / 3600)} h`;
}

// Asks vsync web for news, says when there are none, and follows the address and the keyboard.

import { overviewAddress, place, secret } from "./address.js";
import { showCluster, showFindings } from "./cluster.js";
import { byId, chip, count, duration, html, show } from "./dom.js";
import { showLock } from "./lock.js";
import { knowNodes, showNames, showWaits } from "./locks.js";
import { showNode } from "./node.js";

const POLL_MS = 1000, SOON_MS = 250, OLD_MS = 5000, PATIENCE_MS = 10000;
const VERDICTS = { ok: "OK", warning: "Warning", critical: "Critical", unknown: "Unknown" };
const NO_SERVER = "vsync web does not answer. The page keeps trying.";
const NO_SECRET = "The secret is missing or wrong. Open the full URL that vsync web printed.";
const MORE_ENTRIES = "The lock table also has an entry for each permit, and for names that were used recently.";
const NO_VIEW = "This URL does not refer to a lock or a node.";

let here = place(); // the view that is open
const visited = new Map(); // search and scrolling of the views that were left
let lock = null; // the last answer about the lock of this view
let lockProblem = ""; // why there is no newer one
let state = null; // the last answer
let failure = ""; // why there is no newer one
let found = null; // the last page of the present search
let pages = []; // where each page after the first begins
let paused = false;
let locksInSight = false; // a search takes cached locks back, so it is repeated only for somebody who looks

async function get(path) {
  try {
    const headers = { "Vsync-Secret": secret() };
    const response = await fetch(path, { headers, signal: AbortSignal.timeout(PATIENCE_MS) });
    if ([400, 414].includes(response.status)) return { missing: NO_VIEW };
    if (!response.ok) return { problem: response.status === 403 ? NO_SECRET : NO_SERVER };
    const answer = await response.json();
    return { ...answer, taken: Date.now() - answer.age_ms };
  } catch {
    return { problem: NO_SERVER };
  }
}

async function refreshState() {
  const answer = await get("state");
  if (paused) return;
  failure = answer.problem ?? "";
  if (failure) return;
  state = answer;
  showFindings(state.findings);
  showView();
}

const node = () => here.view === "node" ? state?.cluster?.nodes.find(({ name }) => name === here.rest) : undefined;

function showView() {
  byId("data").hidden = !state?.cluster;
  if (!state?.cluster) return;
  const lost = here.view === "lost" || (here.view === "node" && !node()) || (here.view === "lock" && !lock?.events);
  for (const part of document.querySelectorAll("[data-views]")) {
    part.hidden = !part.dataset.views.split(" ").includes(lost ? "lost" : here.view);
  }
  byId("back").href = overviewAddress();
  knowNodes(state.cluster.nodes);
  showCluster(state.cluster, state.locks);
  showWaits(state.locks);
  showSpaces(state.locks.spaces ?? []);
  if (here.view === "lock") showLock(lock, state);
  else if (here.view === "node") showNode(here.rest, node(), state);
  else if (lost) showLock({ missing: NO_VIEW }, state);
}

function follow() {
  const before = here;
  visited.set(before.key, { text: byId("search").value, space: byId("space").value, pages, top: scrollY });
  here = place();
  const { text = "", space = "", top = 0, pages: positions } = visited.get(here.key) ?? {};
  [byId("search").value, byId("space").value, lock, lockProblem] = [text, space, null, ""];
  if (before.view === "node" || here.view === "node") showNames([]);
  search(positions);
  showView();
  showFreshness();
  byId("heading").focus({ preventScroll: true });
  scrollTo(0, top);
}

// If no answer comes, the last one stays.
async function refreshLock() {
  if (here.view !== "lock" || !state?.cluster || failure || document.hidden) return;
  const asked = here, answer = await get(`lock?${new URLSearchParams({ path: here.rest })}`);
  if (paused || asked !== here || answer.pending) return;
  lockProblem = answer.problem ?? "";
  if (!lockProblem || !lock?.events) lock = answer;
  showView();
}

function showSpaces(spaces) {
  const select = byId("space"), key = select.value, all = [{ key: "", name: "All lockspaces" }, ...spaces];
  if (!all.some((space) => space.key === key)) all.push({ key, name: select.selectedOptions[0].text });
  show("space", all.map((space) => html("option", { value: space.key }, space.name)));
  if (select.value !== key) select.value = key;
}

const query = () => String(new URLSearchParams({
  text: byId("search").value, space: byId("space").value, after: pages.at(-1) ?? "", node: node()?.id ?? 0,
}));

async function refreshNames() {
  if (!state?.cluster || state.gone || failure || document.hidden || (found && !locksInSight)) return;
  if (byId("locks").hidden) return;
  const asked = query(), answer = state.locks.problem ? state.locks : await get(`names?${asked}`);
  if (paused || asked !== query() || answer.pending) return;
  found = answer;
  showNames(found.names ?? []);
  byId("previous").disabled = pages.length === 0;
  byId("next").disabled = !found.next;
}

const isWholeList = () =>
  here.view === "overview" && !byId("search").value && !byId("space").value && pages.length === 0 && !found.next;

function namesNote() {
  if (!found) return state?.gone || failure ? "The search is waiting for the daemon." : "Searching…";
  const age = Date.now() - found.taken;
  return found.problem ?? found.missing ?? [
    `${count(found.names.length, "name")}${pages.length || found.next ? ` on page ${pages.length + 1}` : ""}.`,
    isWholeList() && found.names.length < state.cluster.names && MORE_ENTRIES,
    found.next && "Select Next to continue the search.",
    (state.public || found.closed > 0) && "Restricted lockspaces are not shown.",
    age > OLD_MS && `This list is ${duration(age)} old.`,
  ].filter(Boolean).join(" ");
}

function whyOld() {
  if (paused) return "Paused.";
  if (failure || !state) return failure;
  if (state.gone) return "The daemon does not answer. The page keeps trying.";
  return Date.now() - state.taken > OLD_MS ? "No updates from vsync web." : "";
}

function whyLockIsOld() {
  if (!lock?.events || document.hidden) return "";
  return lockProblem || (Date.now() - lock.taken > OLD_MS ? "The update is queued behind other queries." : "");
}

function showFreshness() {
  const reason = whyOld(), known = state && (!reason || (state.gone && !failure && !paused));
  const level = known ? state.level : "unknown";
  const notice = reason || whyLockIsOld(), taken = lock?.events ? lock.taken : state?.taken;
  byId("notice").hidden = !notice;
  show("reason", notice);
  show("age", notice && state?.cluster ? `The data shown is ${duration(Date.now() - taken)} old.` : "");
  show("verdict", chip(level, VERDICTS[level]));
  show("names-note", namesNote());
  byId("data").classList.toggle("old", Boolean(notice || lockProblem) && !paused);
  byId("findings").classList.toggle("old", !known && !paused);
  byId("names").classList.toggle("old", !found);
  const subject = lock?.name ?? node()?.name;
  document.title = [VERDICTS[level], subject, state?.cluster?.name, "vsync"].filter(Boolean).join(" · ");
}

async function repeat(refresh, urgent) {
  for (let last = -Infinity; ; await new Promise((done) => setTimeout(done, SOON_MS))) {
    if (paused || (performance.now() - last < POLL_MS && !urgent())) continue;
    await refresh().catch(reportError);
    last = performance.now();
    showFreshness();
  }
}

function pause(wanted) {
  paused = wanted;
  byId("pause").setAttribute("aria-pressed", paused);
  showFreshness();
}

function search(positions = []) {
  pages = positions;
  found = null;
  pause(false);
}

function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === "Escape") {
    byId("search").value = "";
    byId("search").blur();
    search();
  } else if (!event.target.matches("input, select")) {
    const control = [...document.querySelectorAll("[aria-keyshortcuts]")]
      .find((each) => each.getAttribute("aria-keyshortcuts") === event.key);
    if (!control?.checkVisibility()) return;
    event.preventDefault();
    if (control === byId("search")) byId("locks").scrollIntoView();
    control.focus();
    control.click();
  }
}

const dark = matchMedia("(prefers-color-scheme: dark)"), theme = document.documentElement.classList;
theme.toggle("dark", dark.matches);
dark.onchange = () => theme.toggle("dark", dark.matches);
byId("theme").onclick = () => theme.toggle("dark");
byId("pause").onclick = () => pause(!paused);
byId("search").oninput = byId("space").onchange = () => search();
byId("next").onclick = () => found?.next && search([...pages, found.next]);
byId("previous").onclick = () => search(pages.slice(0, -1));
document.addEventListener("keydown", onKey);
history.scrollRestoration = "manual";
addEventListener("hashchange", follow);
addEventListener("resize", showView);
new IntersectionObserver((entries) => { locksInSight = entries.at(-1).isIntersecting; }).observe(byId("locks"));
setInterval(showFreshness, POLL_MS);
repeat(refreshState, () => false);
repeat(refreshNames, () => !found && !byId("locks").hidden);
repeat(refreshLock, () => here.view === "lock" && !lock);

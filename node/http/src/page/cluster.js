// The cluster overview: problems, nodes with their tasks, and jobs.

import { h, list, setStyle, setText } from "./dom.js";
import { ago, bytes, colour, cores, count, jobLabel, jobState, label, share, span, time, times } from "./format.js";
import { targetState } from "./performance.js";
import { holds, resources } from "./sharing.js";
import { store } from "./store.js";
import { Timeline } from "./timeline.js";

/** Slowdown from which a task is highlighted. */
const SLOWDOWN_THRESHOLD = 1.3;
/** Maximum number of tasks drawn per node. */
const MAX_DRAWN = 400;
/** Maximum number of new tasks animated per update. More would be slow to draw. */
const MAX_ANIMATED = 40;
let marked = 0;
const LISTED = 100;

/** Returns the current problems, each with a link. */
export function problems() {
  const found = [];
  const add = (text, href, tone = "bad") => found.push({ text, href, tone });
  for (const node of store.nodes) {
    const href = `#/node/${node.id}`;
    if (node.state === "dead") add(`${label(node)} has been unreachable for ${span(node.record_age_ms)}`, href);
    if (node.state === "suspect") add(`${label(node)} is not responding`, href, "busy");
    if (node.storage_fault) add(`${label(node)} cannot write to its disk: ${node.storage_fault}`, href);
    if (node.clock_off_s) {
      const side = node.clock_off_s > 0 ? "ahead of" : "behind";
      add(`the clock of ${label(node)} is ${span(Math.abs(node.clock_off_s) * 1000)} ${side} most other nodes`, href, "busy");
    }
    if (node.storage_fault) continue;
    if (node.state === "alive" && node.capacity.disk > 0 && node.free.disk < node.capacity.disk / 20) {
      add(`${label(node)} has ${bytes(node.free.disk)} of disk left`, href, "busy");
    }
  }
  const open = store.jobs.filter((job) => job.state === "active");
  const waiting = open.filter((job) => job.pending > 0);
  for (const job of waiting.slice(0, 5)) {
    add(`${count(job.pending, "task")} of ${jobLabel(job)} pending`, `#/job/${job.id}`, "busy");
  }
  for (const job of open.filter((job) => job.failed > 0).slice(0, 5)) {
    add(`${count(job.failed, "task")} of ${jobLabel(job)} failed`, `#/job/${job.id}`);
  }
  for (const job of open.filter((job) => job.target?.state === "not-met").slice(0, 5)) {
    add(`${jobLabel(job)}: ${targetState(job.target)}`, `#/job/${job.id}`);
  }
  return found;
}

export class Cluster {
  constructor() {
    this.problems = h("ul", { class: "problems", "aria-label": "Problems" });
    this.nodes = h("div", { class: "nodes" });
    this.filter = h("input", { type: "search", placeholder: "Filter by name or project", "aria-label": "Filter jobs", oninput: () => this.update() });
    this.rows = h("tbody");
    this.more = h("button", { type: "button", onclick: () => { this.listed *= 4; this.update(); } }, "Show more");
    this.listed = LISTED;
    this.timeline = new Timeline();
    // One listener for thousands of tasks.
    this.nodes.addEventListener("click", (event) => {
      const task = event.target.dataset?.task;
      if (task) location.hash = `#/task/${task}`;
    });
    this.element = h("div", {},
      this.problems,
      h("section", { "aria-label": "Nodes" }, h("h2", {}, "Nodes"), this.nodes),
      this.timeline.element,
      h("section", {},
        h("div", { class: "bar" }, h("h2", {}, "Jobs"), this.filter),
        h("div", { class: "scroll" }, h("table", {},
          h("thead", {}, h("tr", {}, ["Job", "State", "Tasks", "Restarts", "Submitted"].map((name) => h("th", { scope: "col" }, name)))),
          this.rows)),
        this.more));
  }

  update() {
    marked = 0;
    list(this.problems, problems(), (it) => it.href + it.tone, (it) => h("li", { class: it.tone }, h("a", { href: it.href })),
      (element, it) => setText(element.firstChild, it.text));
    list(this.nodes, store.nodes.filter((node) => node.state !== "left"), (node) => node.id, card, updateCard);
    const wanted = this.filter.value.toLowerCase();
    const jobs = store.jobs.filter((job) => `${job.id} ${jobLabel(job)}`.toLowerCase().includes(wanted));
    // Unfinished jobs come first.
    const open = jobs.filter((job) => job.state === "active" || job.state === "stopping");
    const over = jobs.filter((job) => !open.includes(job));
    const shown = [...open, ...over].slice(0, this.listed);
    list(this.rows, shown, (job) => job.id, row, updateRow);
    this.more.hidden = shown.length === jobs.length;
    this.timeline.update();
  }

  stop() {}
}

function meter(name) {
  return h("div", { class: "meter" }, h("span", {}, name), h("div", { class: "track" }, h("div", { class: "used" })), h("span", { class: "figure" }));
}

function setMeter(element, used, total, text) {
  const share = total > 0 ? Math.min(1, used / total) : 0;
  setStyle(element.children[1].firstChild, { width: `${(100 * share).toFixed(1)}%` });
  element.children[1].firstChild.classList.toggle("full", share > 0.9);
  setText(element.children[2], text);
}

function card(node) {
  return h("article", { class: "node" },
    h("h3", {}, h("a", { href: `#/node/${node.id}` }), h("span", { class: "state" })),
    meter("CPU"), meter("Memory"),
    h("p", { class: "note" }),
    h("div", { class: "tasks", role: "img" }));
}

function updateCard(element, node) {
  const [head, cpu, memory, note, tasks] = element.children;
  const state = node.state === "dead" ? `unreachable for ${span(node.record_age_ms)}`
    : node.state === "suspect" ? "not responding"
    : node.draining ? "draining" : node.self ? "this node" : "";
  element.dataset.state = node.state;
  setText(head.firstChild, label(node));
  setText(head.lastChild, state);
  const used = node.capacity.cpu_millis - node.idle_cpu_millis;
  setMeter(cpu, used, node.capacity.cpu_millis, `${cores(used)} of ${cores(node.capacity.cpu_millis)}`);
  const taken = node.capacity.memory - node.free.memory;
  setMeter(memory, taken, node.capacity.memory, share(taken, node.capacity.memory));
  const residents = store.residents.get(node.id) ?? [];
  const slowed = residents.filter((task) => (task.slowdown ?? 1) >= SLOWDOWN_THRESHOLD);
  const worst = Math.max(...slowed.map((task) => task.slowdown));
  const missing = node.state === "alive" && store.silent.some((other) => other.id === node.id) ? "; details unavailable" : "";
  const shared = [...resources(node), ...holds(node).slice(0, 2)].map((text) => `; ${text}`).join("");
  const old = node.record_age_ms > 10_000 && node.state === "alive" ? `, as of ${span(node.record_age_ms)} ago` : "";
  setText(note, `${count(node.state === "dead" ? residents.length : node.running, "task")}${slowed.length ? `, ${slowed.length} slowed down by up to ${times(worst)}` : ""}${missing}${old}${shared}`);
  draw(tasks, residents);
}

/** A square for each task, in its job's colour. */
function draw(element, residents) {
  const shown = residents.slice(0, MAX_DRAWN);
  const look = shown.map((task) => `${task.task}${task.state}${task.lost ?? ""}${(task.slowdown ?? 1) >= SLOWDOWN_THRESHOLD}`).join();
  if (element.dataset.look === look) return;
  const isFirst = element.dataset.look === undefined;
  element.dataset.look = look;
  list(element, shown, (task) => task.task, (task) => {
    const square = h("i", { "data-task": task.task, style: { "--job": colour(task.task.split(".")[0]) } });
    if (!isFirst && marked < MAX_ANIMATED) {
      marked += 1;
      square.dataset.new = "";
    }
    return square;
  }, (square, task) => {
    const slowed = (task.slowdown ?? 1) >= SLOWDOWN_THRESHOLD;
    square.className = [task.state, task.lost && "lost", slowed && "slowed"].filter(Boolean).join(" ");
    square.title = `${jobLabel(task)} ${task.task}: ${task.lost ? "node unreachable" : task.state}${slowed ? `, ${times(task.slowdown)} slowdown` : ""}`;
  });
  const jobs = new Map();
  for (const task of residents) jobs.set(jobLabel(task), (jobs.get(jobLabel(task)) ?? 0) + 1);
  element.setAttribute("aria-label", [...jobs].map(([name, tasks]) => `${tasks} of ${name}`).join(", ") || "no tasks");
}

const PARTS = [["running", "running"], ["starting", "starting"], ["pending", "pending"], ["succeeded", "succeeded"],
  ["failed", "failed"], ["stopped", "stopped"]];

function row(job) {
  return h("tr", {},
    h("th", { scope: "row" }, h("i", { class: "dot", style: { "--job": colour(job.id) } }), h("a", { href: `#/job/${job.id}` })),
    h("td"),
    h("td", {}, h("div", { class: "parts", role: "img" }, PARTS.map(([part]) => h("div", { class: part }))), h("span", { class: "note" })),
    h("td", { class: "number" }), h("td"));
}

function updateRow(element, job) {
  const [name, state, tasks, restarts, at] = element.children;
  setText(name.lastChild, jobLabel(job));
  const next = job.state === "active" ? job.schedule?.next_at_ms[0] : undefined;
  setText(state, next ? "scheduled" : jobState(job));
  element.dataset.state = job.state;
  const parts = PARTS.filter(([part]) => job[part] > 0).map(([part, word]) => `${job[part]} ${word}`).join(", ");
  const last = job.schedule?.last_run?.result;
  const text = next ? `${last ? `last run ${last}, ` : ""}next at ${time(next)}` : [parts, targetState(job.target)].filter(Boolean).join("; ");
  PARTS.forEach(([part], at) => setStyle(tasks.firstChild.children[at], { "flex-grow": job[part] }));
  tasks.firstChild.setAttribute("aria-label", text);
  setText(tasks.lastChild, text);
  setText(restarts, job.retries ? String(job.retries) : "");
  setText(at, ago(job.submitted_at_ms));
}


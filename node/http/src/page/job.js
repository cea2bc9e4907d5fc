// The job view: specification and tasks.

import { get, post } from "./api.js";
import { confirm, fill, h, list, setText } from "./dom.js";
import { ago, bytes, cores, count, jobLabel, jobState, label, span, times } from "./format.js";
import { Performance } from "./performance.js";
import { sharingFacts } from "./sharing.js";
import { store } from "./store.js";

const LISTED = 200;
/** Minimum interval between job requests, in milliseconds. Large jobs are polled less often. */
const POLL_INTERVAL = 2000;

/** Formats a task's measured usage. */
export function figures(task) {
  const usage = [];
  if (task.cpu_millis !== undefined) usage.push(task.cpu_millis < 5 ? "idle" : `${cores(task.cpu_millis)} cores`);
  if (task.memory !== undefined) usage.push(bytes(task.memory));
  if ((task.slowdown ?? 1) >= 1.05) usage.push(`${times(task.slowdown)} slowdown`);
  const rate = task.progress?.per_second;
  if (rate) usage.push(`${rate.toPrecision(3)} units/s`);
  return usage.join(", ");
}

/** Returns all running tasks by ID. */
export function running() {
  const all = [...store.residents.values()].flat();
  return new Map(all.filter((task) => !task.lost).map((task) => [task.task, task]));
}

export class Job {
  constructor(id) {
    this.id = id;
    this.listed = LISTED;
    this.title = h("h1", {}, id);
    this.facts = h("dl");
    this.performance = new Performance();
    this.only = h("select", { "aria-label": "Filter tasks by state", onchange: () => this.update() },
      ["all", "pending", "starting", "running", "succeeded", "failed", "stopped"].map((state) => h("option", {}, state)));
    this.rows = h("tbody");
    this.more = h("button", { type: "button", onclick: () => { this.listed *= 4; this.update(); } }, "Show more");
    this.undoing = h("button", { type: "button", onclick: () => this.undo() }, "Roll back");
    this.stopping = h("button", { type: "button", class: "danger", onclick: () => this.ask() }, "Stop");
    this.problem = h("p", { role: "alert", class: "bad" });
    this.element = h("div", {},
      h("div", { class: "bar" }, this.title, this.undoing, this.stopping), this.problem, this.facts, this.performance.element,
      h("div", { class: "bar" }, h("h2", {}, "Tasks"), this.only),
      h("div", { class: "scroll" }, h("table", {},
        h("thead", {}, h("tr", {}, ["Task", "State", "Node", "Duration", "Attempts", ""].map((name) => h("th", { scope: "col" }, name)))),
        this.rows)),
      this.more);
    this.load();
  }

  async load() {
    const began = performance.now();
    try {
      this.job = await get(`/v1/jobs/${encodeURIComponent(this.id)}`);
      setText(this.problem, "");
      this.update();
      const isMeasured = this.job.running > 0 || this.job.target;
      this.measured = isMeasured ? await get(`/v1/jobs/${this.job.id}/performance`) : undefined;
    } catch (error) {
      setText(this.problem, error.message);
    }
    this.update();
    const over = this.job && this.job.state !== "active" && this.job.state !== "stopping";
    const took = performance.now() - began;
    if (!this.closed && !over) this.timer = setTimeout(() => this.load(), Math.max(POLL_INTERVAL, 30 * took));
  }

  ask() {
    const left = this.job.pending + this.job.starting + this.job.running;
    confirm(`Stop ${jobLabel(this.job)}? ${count(left, "task")} will be stopped.`, "Stop", async () => {
      await post(`/v1/jobs/${encodeURIComponent(this.id)}/stop`);
      this.load();
    });
  }

  undo() {
    const back = this.job.update.state === "complete" ? "A rolling update restores the previous version." : "The update is cancelled and the previous version is restored.";
    confirm(`Roll ${jobLabel(this.job)} back? ${back}`, "Roll back", async () => {
      await post(`/v1/jobs/${encodeURIComponent(this.id)}/rollback`);
      this.load();
    });
  }

  update() {
    const { job } = this;
    if (!job) return;
    setText(this.title, jobLabel(job));
    this.stopping.hidden = job.state !== "active";
    this.undoing.hidden = job.state !== "active" || !job.update;
    const { spec } = job;
    const command = spec.image ? [spec.image, ...(spec.command ?? [])] : spec.command ?? [];
    const facts = [
      ["State", jobState(job)], ["ID", job.id], ["Command", command.join(" ")],
      ...sharingFacts(spec),
      ["Submitted", ago(job.submitted_at_ms)],
      ["Owners", job.owners.map(label).join(", ")],
    ];
    fill(this.facts, facts.filter(([, value]) => value).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
    this.performance.update(this.measured);
    const here = running();
    const wanted = job.tasks.filter((task) => this.only.value === "all" || task.state === this.only.value);
    const shown = wanted.slice(0, this.listed);
    list(this.rows, shown, (task) => task.id, (task) => h("tr", {},
      h("th", { scope: "row" }, h("a", { href: `#/task/${task.id}` }, String(task.index))),
      h("td"), h("td"), h("td"), h("td", { class: "number" }), h("td", { class: "note" })),
    (element, task) => {
      const [, state, node, time, tries, note] = element.children;
      element.dataset.state = task.state;
      const checks = task.health && task.health !== "healthy" ? task.health : task.ready === false ? "not ready" : undefined;
      setText(state, checks ? `${task.state}, ${checks}` : task.state);
      setText(node, task.node ? label(task.node) : "");
      const until = task.ended_at_ms ?? (task.state !== "pending" && Date.now());
      setText(time, task.started_at_ms && until ? span(Math.max(0, until - task.started_at_ms)) : "");
      setText(tries, String(task.attempts + task.moves || ""));
      const usage = here.get(task.id);
      setText(note, task.waits_for ? `waits for ${task.waits_for}` : usage ? figures(usage) : task.reason ?? "");
    });
    this.more.hidden = shown.length === wanted.length;
  }

  stop() {
    this.closed = true;
    clearTimeout(this.timer);
  }
}

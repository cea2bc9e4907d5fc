// The projects view, and descriptions of requests, named resources and holds.

import { get } from "./api.js";
import { h, list, setText } from "./dom.js";
import { bytes, count, label } from "./format.js";
import { store } from "./store.js";

/** Interval between requests, in milliseconds. */
const POLL_INTERVAL = 2000;
const COLUMNS = ["Project", "Weight", "Quota", "Usage", "Best-effort", "Share", "Waiting tasks"];

/** Formats amounts by resource, given in bytes or in thousandths. */
function amounts(all) {
  const text = ([name, amount]) => name === "memory" || name === "disk" ? `${bytes(amount)} ${name}`
    : name === "cpu" ? count(amount / 1000, "core") : `${amount / 1000} ${name}`;
  return Object.entries(all).map(text).join(", ");
}

/** Formats the CPU and memory of a job request, given as `500m` and in bytes, as ranges of those, or as `auto`. */
function cpuAndMemory({ cpu, memory }) {
  const text = ([name, value]) => {
    if (value === "auto") return `automatic ${name}`;
    const [least, most] = value.split("..").map((end) => end && amounts({ [name]: parseInt(end, 10) }));
    return most ? `${least} to ${most}` : most === "" ? `at least ${least}` : least;
  };
  return Object.entries({ cpu, memory }).filter(([, value]) => value).map(text).join(", ");
}

/** The limit in a job's `cpu` or `memory`, which is the end of a range. */
const limit = (value) => value !== "auto" && value?.split("..").at(-1);

/** The facts by which a job shares the cluster. */
export function sharingFacts(spec) {
  const named = Object.entries(spec.resources ?? {}).map(([name, items]) => `${items} ${name}`);
  const placement = [
    spec.on === "each-node" && "on each node", spec.spread && `spread over ${spec.spread}`,
    spec.near && `near ${spec.near.join(" and ")}`, spec.apart && `apart from ${spec.apart.join(" and ")}`, ...(spec.constraints ?? []),
  ];
  return [
    ["Priority", spec.priority ?? (spec.restart === "always" ? "service" : "batch")],
    ["Gang", spec.gang && "all tasks start together"],
    ["Reserved per task", [cpuAndMemory({ cpu: spec.cpu ?? "100m", memory: spec.memory, ...spec.request }), ...named].join(", ")],
    ["Limits", cpuAndMemory({ cpu: limit(spec.cpu), memory: limit(spec.memory) })],
    ["Placement", placement.filter(Boolean).join(", ")],
  ];
}

/** Describes a node's named resources, such as "0.5 of 2 gpu assigned". */
export function resources(node) {
  const assigned = store.allocations.get(node.id)?.items ?? [];
  return Object.entries(node.labels).flatMap(([key, total]) => {
    const [, name] = key.match(/^resource\.([^.]+)$/) ?? [];
    const used = assigned.filter((item) => item.resource === name).reduce((sum, item) => sum + item.amount, 0);
    return name ? [`${Number(used.toFixed(3))} of ${total} ${name} assigned`] : [];
  });
}

/** Describes the holds on a node. */
export function holds(node) {
  return (store.allocations.get(node.id)?.holds ?? [])
    .map((hold) => `capacity held for ${count(hold.tasks, hold.gang ? "gang member" : "task")} of ${hold.name} (${hold.priority})`);
}

/** Describes the items that are assigned to a task. */
export function items(task) {
  return (store.allocations.get(task.node?.id)?.items ?? []).filter((item) => item.task === task.id)
    .map((item) => `${item.amount < 1 ? `${item.amount} of ` : ""}${item.resource} ${item.id}`);
}

export class Projects {
  constructor() {
    this.note = h("p", { class: "note" });
    this.rows = h("tbody");
    this.element = h("div", {}, h("h1", {}, "Projects"), this.note,
      h("div", { class: "scroll" }, h("table", {},
        h("thead", {}, h("tr", {}, COLUMNS.map((name) => h("th", { scope: "col" }, name)))),
        this.rows)));
    this.load();
  }

  async load() {
    try {
      // Do not poll while the tab is hidden.
      if (!document.hidden) this.show(await get("/v1/projects"));
    } catch (error) {
      setText(this.note, error.message);
    }
    if (!this.stopped) this.timer = setTimeout(() => this.load(), POLL_INTERVAL);
  }

  show({ items: projects, silent, outdated }) {
    setText(this.note, [
      projects.length ? "Projects that compete for capacity get shares in proportion to their weights." : "No project has settings or unfinished jobs.",
      silent.length && `${count(silent.length, "node")} did not respond.`,
      outdated.length && `Weights and quotas do not apply to jobs owned by older nodes: ${outdated.map(label).join(", ")}.`,
    ].filter(Boolean).join(" "));
    const row = () => h("tr", {}, h("th", { scope: "row" }), COLUMNS.slice(1).map(() => h("td")));
    list(this.rows, projects, (project) => project.name, row, (element, project) => {
      const cells = [project.name || "(none)", project.weight, amounts(project.quota) || "none", amounts(project.usage),
        amounts(project.best_effort), `${Math.round(100 * project.share)}%`, project.waiting || ""];
      cells.forEach((text, at) => setText(element.children[at], String(text)));
    });
  }

  update() {}

  stop() {
    this.stopped = true;
    clearTimeout(this.timer);
  }
}

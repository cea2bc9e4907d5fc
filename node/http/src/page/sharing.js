// The projects view, and descriptions of requests, named resources and holds.

import { takeDown } from "./actions.js";
import { h } from "./dom.js";
import { bytes, count, join, label, sum } from "./format.js";
import { href } from "./route.js";
import { use, useItems } from "./store.js";
import { card, heading, link, meter, note, ranked, table } from "./widgets.js";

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
    spec.near && `near ${spec.near.join(" and ")}`, spec.apart && `apart from ${spec.apart.join(" and ")}`,
    ...(spec.constraints ?? []).map((text) => text.replace(/^floating-address=/, "address ")),
  ];
  return [
    ["Priority", spec.priority ?? (spec.restart === "always" || spec.service ? "service" : "batch")],
    ["Gang", spec.gang && "all tasks start together"],
    ["Reserved per task", [cpuAndMemory({ cpu: spec.cpu ?? "100m", memory: spec.memory, ...spec.request }), ...named].join(", ")],
    ["Limits", cpuAndMemory({ cpu: limit(spec.cpu), memory: limit(spec.memory) })],
    ["Placement", join(placement)],
  ];
}

const allocations = (node) => useItems("/v1/allocations", 5000).find((it) => it.node.id === node?.id) ?? { items: [], holds: [] };

/** Describes a node's named resources, such as "0.5 of 2 gpu assigned". */
export function resources(node) {
  const assigned = allocations(node).items;
  return Object.entries(node.labels).flatMap(([key, total]) => {
    const [, name] = key.match(/^resource\.([^.]+)$/) ?? [];
    const used = sum(assigned.filter((item) => item.resource === name), "amount");
    return name ? [`${Number(used.toFixed(3))} of ${total} ${name} assigned`] : [];
  });
}

/** Describes the holds on a node. */
export function holds(node) {
  return allocations(node).holds
    .map((hold) => `capacity held for ${count(hold.tasks, hold.gang ? "gang member" : "task")} of ${hold.name} (${hold.priority})`);
}

/** Describes the items that are assigned to a task. */
export function items(task) {
  return allocations(task.node).items.filter((item) => item.task === task.id)
    .map((item) => `${item.amount < 1 ? `${item.amount} of ` : ""}${item.resource} ${item.id}`);
}

export function projectsView() {
  const { items: projects } = use("/v1/projects") ?? {};
  return [
    heading("Projects"),
    note("When capacity is short, projects get shares in proportion to their weights. A project's share is its largest part of any resource of the cluster."),
    card(null, null, table(projects, {
      Project: ({ name }) => (name ? link(href(`project/${name}`), name) : "No project"),
      Share: ({ share }) => meter(share, `${Math.round(100 * share)}%`),
      Weight: ({ weight }) => weight,
      Reserved: ({ usage }) => ranked(usage.cpu ?? 0, amounts(usage)),
      Quota: ({ quota }) => amounts(quota) || "none",
      "Best-effort": (project) => amounts(project.best_effort),
      "Pending tasks": ({ waiting }) => waiting,
      "": ({ name }) => name && h("div", { class: "actions" }, takeDown(name)),
    }, { key: ({ name }) => name, empty: "No project has settings or unfinished jobs." })),
  ];
}

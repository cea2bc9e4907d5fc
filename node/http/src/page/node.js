// Node cards, the list of nodes and the view of one node.

import { nodeActions } from "./actions.js";
import { nodeAddress } from "./addresses.js";
import { path } from "./api.js";
import { h } from "./dom.js";
import { cores, groupBy, join, label, share, span, taskLabel, times } from "./format.js";
import { slowdown, usageColumns } from "./job.js";
import { BUILT_IN } from "./labels.js";
import { LEVELS } from "./lists.js";
import { href } from "./route.js";
import { holds, resources } from "./sharing.js";
import { use, useItems, useNodes, useTasks } from "./store.js";
import { usageCard } from "./usage.js";
import { badge, card, choice, duration, facts, heading, link, matches, meter, nodeLink, note, search, table } from "./widgets.js";

const RESOURCES = [["cpu", "CPU"], ["memory", "memory"], ["io", "disk"], ["network", "network"]];
/** Maximum number of tasks named on a card. */
const LISTED_TASKS = 12;

/** The level and the name of a node's state. */
function state(node) {
  if (node.state === "dead") return ["error", "unreachable"];
  if (node.state === "suspect") return ["warning", "not responding"];
  return node.draining ? ["idle", "draining"] : ["ok", "alive"];
}

export const nodeBadge = (node) => badge(...state(node));

function meters({ capacity, free, idle_cpu_millis: idle }) {
  const used = (key) => meter(1 - free[key] / capacity[key], share(capacity[key] - free[key], capacity[key]));
  return [
    ["CPU", meter(1 - idle / capacity.cpu_millis, `${cores(Math.max(0, capacity.cpu_millis - idle))} of ${cores(capacity.cpu_millis)} cores`)],
    ["Memory", used("memory")],
    ["Disk", capacity.disk && used("disk")],
  ];
}

function nodeCard(node, tasks) {
  const names = tasks.map((task) => [taskLabel(task), task]).sort(([a], [b]) => (a < b ? -1 : 1));
  const chip = ([name, task]) => link(href(`task/${task.task}`), name,
    { key: task.task, class: join([task.state, slowdown(task) && "slowed"], " "), title: join([task.state, slowdown(task)]) });
  const extras = join([...resources(node), ...holds(node).slice(0, 2)], "; ");
  return h("article", { key: node.id, class: "card node", "data-state": node.state },
    h("div", { class: "heading" }, h("h3", {}, nodeLink(node)), node.self && h("span", { class: "note" }, "this node"), nodeBadge(node)),
    node.state === "dead" ? [note(`Last seen ${span(node.record_age_ms)} ago.`), h("div", { class: "actions" }, nodeActions(node))] : [
      facts(meters(node)),
      extras && note(extras),
      h("div", { class: "tasks" }, names.slice(0, LISTED_TASKS).map(chip),
        names.length > LISTED_TASKS && link(href(`node/${node.id}`), `+${names.length - LISTED_TASKS} more`),
        !node.running && !names.length && note("No tasks")),
    ]);
}

export function nodeCards(nodes, tasks) {
  const byNode = groupBy(tasks, (task) => task.node.id);
  return h("div", { class: "nodes" }, nodes.map((node) => nodeCard(node, byNode.get(node.id) ?? [])));
}

export function nodesView(_, query) {
  const all = useNodes();
  const states = [...groupBy(all, (node) => state(node)[1])].map(([name, members]) => [name, `${name} (${members.length})`]);
  const nodes = matches(all, label).filter((node) => !query.state || state(node)[1] === query.state);
  return [
    heading("Nodes", null, search(), choice("state", "Filter by state", [["", "All states"], ...states])),
    nodeCards(nodes, useTasks()),
    all.length && !nodes.length && h("p", { class: "empty" }, "No node matches the filters."),
  ];
}

/** Describes the predicted and measured slowdown of the classes that share a node. */
function interference(tasks) {
  const classes = groupBy(tasks, (task) => task.class);
  const together = (pair) => classes.has(pair.class) && classes.get(pair.beside)?.length > (pair.class === pair.beside ? 1 : 0);
  const pairs = useItems("/v1/interference", 30_000).filter((pair) => together(pair) && pair.slowdown > 1.05);
  return pairs.sort((a, b) => b.slowdown - a.slowdown).slice(0, 8).map((pair) => {
    const measured = Math.max(...classes.get(pair.class).map((task) => task.slowdown ?? 0));
    return h("div", {}, `${pair.beside} slows down ${pair.class} ${times(pair.slowdown)}, mainly through ${pair.by}`, measured && `; measured now: ${times(measured)}`);
  });
}

export function nodeView(id) {
  const nodes = useNodes();
  const node = nodes.find((it) => it.id === id);
  if (!node) return nodes.length && [heading("Node not found"), note("It has left the cluster or was removed.")];
  const tasks = useTasks().filter((task) => task.node.id === id);
  const problems = use("/v1/status")?.problems.filter((problem) => problem.node === id);
  const pressure = RESOURCES.map(([key, name]) => node.pressure[key] > 0.02 && `${name} ${Math.round(100 * node.pressure[key])}%`);
  const labels = Object.entries(node.labels).filter(([key]) => !BUILT_IN.has(key) && !key.startsWith("resource."));
  const slowed = interference(tasks);
  return [
    heading(label(node), nodeBadge(node), nodeActions(node)),
    problems?.map(({ level, text }) => h("p", { class: `callout ${level}` }, text)),
    card("Tasks", null, table(use("/v1/residents") && tasks, {
      Task: (task) => link(href(`task/${task.task}`), taskLabel(task)),
      State: (task) => badge(LEVELS[task.state], task.state),
      Details: slowdown,
      Duration: (task) => duration(task.for_ms),
      ...usageColumns((task) => task),
    }, { key: (task) => task.task, empty: node.state === "alive" ? "No tasks run on this node." : "The node's tasks are unknown while it is unreachable." })),
    usageCard(path`/v1/nodes/${id}/usage`, "CPU covers all processes, and memory includes reservations. Requests are those of this node's ingress."),
    card("Details", null, h("div", { class: "body" }, facts([
      ...(node.state === "dead" ? [] : [...meters(node), ["Unreserved CPU", `${cores(node.free.cpu_millis)} cores`], ["Pressure", join(pressure)]]),
      ["Interference", slowed.length && slowed],
      ["Named resources", resources(node).join(", ")],
      ["Holds", holds(node).join("; ")],
      ["Volumes", useItems("/v1/volumes", 10_000).filter((volume) => volume.node.id === id).map((volume) => volume.name).join(", ")],
      ["Address", nodeAddress(node)],
      ["Machine", `${node.platform}, ${node.arch}`],
      ["Labels", labels.map(([key, value]) => `${key}=${value}`).join(", ")],
      ["Containers", node.containers && `${node.containers.engine} ${node.containers.version}`],
      ["Virtual machines", node.vms && `QEMU ${node.vms.version}, ${node.vms.accelerator}`],
      ["Version", node.version],
    ]))),
  ];
}

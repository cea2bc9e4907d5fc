// The services view: ready tasks and ingress routes.

import { get } from "./api.js";
import { h, list, setText } from "./dom.js";
import { count, jobLabel, label } from "./format.js";

/** Interval between requests, in milliseconds. */
const POLL_INTERVAL = 2000;
/** Maximum number of tasks listed per service. */
const LISTED = 50;

export class Services {
  constructor() {
    this.note = h("p", { class: "note" });
    this.rows = h("tbody");
    this.element = h("div", {}, h("h1", {}, "Services"), this.note,
      h("div", { class: "scroll" }, h("table", {},
        h("thead", {}, h("tr", {}, ["Service", "Ingress routes", "Ready tasks"].map((name) => h("th", { scope: "col" }, name)))),
        this.rows)));
    this.load();
  }

  async load() {
    try {
      // Do not poll while the tab is hidden.
      if (!document.hidden) this.show(await get("/v1/services"));
    } catch (error) {
      setText(this.note, error.message);
    }
    if (!this.stopped) this.timer = setTimeout(() => this.load(), POLL_INTERVAL);
  }

  show({ items: services, silent = [] }) {
    const missing = silent.length ? `${count(silent.length, "node")} did not respond.` : "";
    setText(this.note, services.length ? missing : `No service has a ready task. ${missing}`);
    list(this.rows, services, jobLabel, row, updateRow);
  }

  update() {}

  stop() {
    this.stopped = true;
    clearTimeout(this.timer);
  }
}

function row() {
  return h("tr", {}, h("th", { scope: "row" }), h("td"), h("td"));
}

function updateRow(element, service) {
  const [name, published, ready] = element.children;
  setText(name, jobLabel(service));
  list(published, service.publish ?? [], (it) => it,
    (it) => h("div", {}, h("a", { href: `http://${it}`, target: "_blank", rel: "noopener" }, it)));
  const shown = service.endpoints.slice(0, LISTED);
  ready.classList.toggle("asleep", !shown.length);
  list(ready, shown, (task) => task.task, () => h("div", {}, h("a"), h("span")), (line, task) => {
    const index = task.task.split(".").pop();
    line.firstChild.setAttribute("href", `#/task/${task.task}`);
    setText(line.firstChild, `${service.name}.${index}`);
    const ports = task.ports.length ? `, port ${task.ports.join(", ")}` : "";
    const open = task.connections ? `, ${count(task.connections, "connection")} from this node` : "";
    setText(line.lastChild, ` on ${label(task.node)}${ports}${open}`);
  });
}

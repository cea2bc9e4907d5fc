// The buttons that change the cluster. Destructive ones ask first.

import { ask, path, post, stream } from "./api.js";
import { h, patch, render } from "./dom.js";
import { count, jobLabel, label } from "./format.js";
import { go, href, route } from "./route.js";
import { isAdmin, mayChange, refresh } from "./store.js";
import { button, failure, link, note } from "./widgets.js";

/** Time for which a confirmation stays visible, in milliseconds. */
const TOAST_DURATION = 5000;
let toastTimer;

export function toast(text) {
  const element = document.getElementById("toast");
  render(element, text);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(render, TOAST_DURATION, element);
}

/**
 * A button that opens a dialog and calls `run` with the dialog's form data and a function that shows progress. `run`
 * returns a confirmation: a text, or content that stays in the dialog. Without a `question` it is called at once, and the
 * dialog shows only progress or an error. A viewer gets the button only if the object `isOwn`.
 */
export function action(verb, subject, { question, fields, danger, primary, isOwn }, run) {
  if (!isOwn && !mayChange()) return undefined;
  const open = () => {
    const dialog = patch(h("dialog", { "aria-label": `${verb} ${subject}`, onclose: () => dialog.remove() }));
    const show = ({ progress, error, result }) => render(dialog, h("form", { onsubmit: submit },
      h("h2", {}, `${verb} ${subject}`), result, !result && [question && h("p", {}, question), fields], progress && note(progress), failure(error),
      h("div", { class: "actions" }, button(progress || result ? "Close" : "Cancel", () => dialog.close()),
        !result && h("button", { class: danger ? "primary danger" : "primary", disabled: Boolean(progress) }, verb))));
    async function submit(event) {
      event?.preventDefault();
      const form = new FormData(dialog.firstChild);
      show({ progress: "Working…" });
      try {
        const result = await run(form, (progress) => show({ progress }));
        if (typeof result === "string") {
          toast(result);
          dialog.close();
        } else {
          show({ result });
          if (!dialog.open) document.body.appendChild(dialog).showModal();
        }
      } catch (error) {
        if (dialog.open) show({ error });
        else toast(`${verb} ${subject} failed: ${error.message}`);
      }
      refresh();
    }
    show({});
    document.body.append(dialog);
    dialog.showModal();
    if (!question) submit();
  };
  return button(verb, open, { key: verb, class: primary ? "primary" : danger && "danger", "aria-label": `${verb} ${subject}` });
}

export const isOpen = (job) => job.state === "active" || job.state === "stopping";

/** Changes a job. If its page is open and a new version replaces it, the page follows. */
async function change(job, verb, body) {
  const changed = await post(path`/v1/jobs/${job.id}/${verb}`, body);
  if (changed.is_new && route().view === "job") go(`job/${changed.job}`);
}

/** The buttons that apply to a job in its current state, by name. */
export function jobActions(job) {
  if (!mayChange(job.project ?? "")) return {};
  const name = jobLabel(job);
  const { service, state, wanted } = job.health;
  const active = job.state === "active" && state !== "replaced";
  const simple = (verb, endpoint, confirmation, options = {}) => action(verb, name, options, async () => {
    await change(job, endpoint);
    return `${confirmation} ${name}`;
  });
  const replicas = h("label", {}, "Replicas", h("input", { name: "count", type: "number", min: 0, required: true, value: wanted }));
  return {
    trigger: active && job.schedule && simple("Run now", "trigger", "Started a run of"),
    start: state === "stopped" && (service || job.schedule) && simple("Start", "start", "Starting"),
    retry: job.failed > 0 && job.state !== "stopping" && !service && simple("Retry", "retry", "Retrying the failed tasks of"),
    edit: !job.run_of && link(href("deploy", { job: job.id, project: (service || job.schedule) && job.project }), "Edit", { class: "button" }),
    scale: active && service && action("Scale", name, { question: "Only the added or removed replicas are affected.", fields: replicas }, async (form) => {
      await change(job, "scale", { count: Number(form.get("count")) });
      return `Scaling ${name} to ${count(Number(form.get("count")), "replica")}`;
    }),
    restart: active && !job.schedule && state !== "stopped"
      && simple("Restart", "restart", "Restarting", { question: "A rolling update replaces its tasks one after another." }),
    rollBack: active && job.update && simple("Roll back", "rollback", "Rolling back", {
      question: job.update.state === "complete" ? "A rolling update restores the previous version." : "The update is cancelled, and the previous version is restored.",
    }),
    stop: job.state === "active" && simple("Stop", "stop", "Stopping", {
      danger: true, question: job.schedule ? "No further runs will start." : `${count(job.pending + job.starting + job.running, "task")} will be stopped.`,
    }),
  };
}

/** The button of an unfinished task: a replica can be restarted, and a batch task stopped. */
export function taskActions(job, task) {
  const name = `${jobLabel(job)}.${task.index}`;
  const simple = (verb, endpoint, confirmation, options) => action(verb, name, options, async () => {
    await post(path`/v1/tasks/${task.id}/${endpoint}`);
    return `${confirmation} ${name}`;
  });
  if (job.state !== "active" || task.ended_at_ms || !mayChange(job.project ?? "")) return undefined;
  if (!job.health.service) return simple("Stop", "stop", "Stopping", { danger: true, question: "The task will not run again." });
  return task.state === "running" && simple("Restart", "restart", "Restarting", { question: "The task is stopped and started again, possibly on another node." });
}

export const takeDown = (project) => mayChange(project) && action("Take down", project, {
  danger: true, question: "All services, jobs and schedules of the project will be stopped. Volumes are kept.",
}, async (_, progress) => {
  await stream(path`/v1/projects/${project}/down`, { method: "POST" }, (event) => progress(event.text));
  return `Project ${project} is down`;
});

export function nodeActions(node) {
  if (!isAdmin()) return undefined;
  const name = label(node);
  const simple = (verb, endpoint, confirmation, options = {}) => action(verb, name, options, async () => {
    await post(path`/v1/nodes/${node.id}/${endpoint}`);
    return `${name} ${confirmation}`;
  });
  if (node.state === "dead") {
    const fields = h("label", {}, h("input", { type: "checkbox", name: "force" }), "Force: remove it even if it stores volumes");
    return action("Remove", name, { danger: true, question: "Remove a node only if it will not return.", fields }, async (form) => {
      await ask(path`/v1/nodes/${node.id}?force=${form.has("force")}`, { method: "DELETE" });
      if (route().view === "node") go("nodes");
      return `${name} was removed`;
    });
  }
  return [
    node.draining ? simple("Undrain", "undrain", "accepts tasks again")
      : simple("Drain", "drain", "is draining", { question: "The node will accept no new tasks. Its current tasks keep running." }),
    simple("Leave", "leave", "is leaving the cluster", {
      danger: true, question: `The node leaves the cluster, and its daemon stops. ${count(node.running, "task")} will be rescheduled.`,
    }),
  ];
}

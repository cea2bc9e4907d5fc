// The backups view. Setting backups up and restoring one need the key file, so they stay on the command line.

import { action } from "./actions.js";
import { post, stream } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, join, time } from "./format.js";
import { attempt, changed, keep } from "./store.js";
import { badge, card, facts, failure, field, heading, loading, note, ranked, since, size, table, withCode } from "./widgets.js";

const progressText = ({ step, bytes: done, total }) => join([step, done && join([bytes(done), total && bytes(total)], " of ")], ": ");

/** Runs an operation on the repository, and returns its result. */
async function operate(url, options, progress) {
  let result;
  await stream(url, options, (item) => (item.result ? ({ result } = item) : progress?.(progressText(item))));
  if (!result) throw new Error("The connection ended before the result.");
  return result;
}

const operation = (verb, subject, url, body, question, confirmation) => action(verb, subject, { question }, async (_, progress) => {
  const { problems, backups } = await operate(url, { method: "POST", body }, progress);
  const failures = [...new Set([...problems, ...backups.flatMap(({ missing }) => missing)])];
  if (failures.length) throw new Error(failures.join("\n"));
  return confirmation;
});

/** Reading the list runs restic, so it is repeated only when the status has changed. */
const useBackups = (status) => keep(`backups ${status.complete_at_ms} ${Boolean(status.running)} ${status.problem?.text}`, () => {
  const reading = new AbortController();
  const list = { close: () => reading.abort() };
  operate("/v1/backups", { signal: reading.signal }).then(({ backups }) => { list.items = backups.reverse(); }, (error) => { list.error = error; }).then(changed);
  return list;
});

function settings({ schedule, time_zone: zone, keep: retained, paused }) {
  const fields = [
    field("Schedule", { name: "schedule", value: schedule, required: true }), field("Time zone", { name: "time_zone", value: zone, required: true }),
    field("Keep", { name: "keep", value: retained, required: true }), h("label", {}, h("input", { type: "checkbox", name: "paused", checked: paused }), "Paused"),
  ];
  return action("Change", "the settings", { question: "Backups that “Keep” no longer covers will be deleted.", fields }, async (form) => {
    await post("/v1/backups/set", { ...Object.fromEntries(form), paused: form.has("paused") });
    return "The settings were changed";
  });
}

export function backupsView() {
  const { data: status, error } = attempt("/v1/backups/status", 5000);
  if (error?.code === "not_found") return [heading("Backups"), h("p", { class: "card empty" }, withCode("Backups are not set up. Run `starling backup init REPOSITORY`, and store the key that it prints outside the cluster."))];
  if (!status) return [heading("Backups"), failure(error) ?? loading()];
  const { running, paused, problem } = status;
  const list = useBackups(status);
  return [
    heading("Backups", running ? badge("busy", "running") : paused && badge("idle", "paused"), settings(status),
      !running && operation("Back up", "now", "/v1/backups/run", undefined, "The backup continues if you close this page.", "The backup is complete")),
    failure(error),
    problem && h("p", { class: `callout ${problem.level}` }, h("span", {}, withCode(problem.text))),
    card(null, null, h("div", { class: "body" }, facts([
      ["Repository", `${status.repository}, through ${status.node}`],
      ["Schedule", h("code", {}, `${status.schedule} ${status.time_zone}`)],
      ["Keep", h("code", {}, status.keep)],
      ["Last complete", status.complete_at_ms ? since(status.complete_at_ms) : "none yet"],
      ["Next run", status.next_at_ms && time(status.next_at_ms)],
      ["Progress", running && progressText(running)],
    ]))),
    card(null, null, failure(list.error) ?? table(list.items, {
      Backup: ({ id }) => id,
      State: ({ missing }) => (missing.length ? badge("warning", "partial") : badge("ok", "complete")),
      Details: (it) => join([`${count(it.volumes.length, "volume")}, ${count(it.jobs.length, "job")}`, ...it.missing, it.not_covered.length && `not covered: ${join(it.not_covered)}`], "; "),
      Time: (it) => ranked(it.at_ms, time(it.at_ms)),
      Size: (it) => size(it.size),
      "": ({ id }) => h("div", { class: "actions" }, operation("Verify", id, "/v1/backups/verify", { id }, "The whole repository is read.", `Backup ${id} is intact`)),
    }, { key: ({ id }) => id, empty: "The repository has no backup yet." })),
    note(withCode("To restore a backup, run `starling restore` with the key file.")),
  ];
}

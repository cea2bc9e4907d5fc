// The secrets view. No response contains a value, so none can be shown.

import { action } from "./actions.js";
import { post } from "./api.js";
import { h } from "./dom.js";
import { groupBy, jobLabel, join, label } from "./format.js";
import { use, useAccess } from "./store.js";
import { card, field, heading, matches, note, search, since, table, unanswered } from "./widgets.js";

/** Maximum size of a value, in bytes. */
const MAX_VALUE = 128 * 1024;

/** The settings of backups are stored as a secret, but they have their own view. */
export const isListed = ({ name }) => !name.startsWith("backup:");

/** The button that stores a value, for an existing secret or a new one. */
function setValue(secret) {
  const fields = [
    !secret && [field("Project", { name: "project", value: useAccess()?.projects?.[0] ?? "", placeholder: "none" }), field("Name", { name: "name", required: true })],
    field("Value", { name: "value", type: "password", autocomplete: "new-password" }),
    field("Or a file, for several lines", { name: "file", type: "file" }),
  ];
  const question = "Running jobs keep their version until they are applied again.";
  return action(secret ? "Set" : "Add", secret ? jobLabel(secret) : "a secret", { question, fields, primary: !secret }, async (form) => {
    const value = form.get("file").name ? form.get("file") : new Blob([form.get("value")]);
    if (!value.size || value.size > MAX_VALUE) throw new Error("Enter a value, or choose a file of at most 128 KiB.");
    const base64 = btoa(Array.from(new Uint8Array(await value.arrayBuffer()), (byte) => String.fromCharCode(byte)).join(""));
    const { project, name } = secret ?? Object.fromEntries(form);
    const { changed, outdated_jobs: jobs } = await post("/v1/secrets/set", { project, name, base64 });
    return join([`${jobLabel({ project, name })} ${changed ? "was stored" : "already has this value"}`, jobs && `apply these jobs again: ${join(jobs)}`], "; ");
  });
}

const remove = ({ project, name }) => action("Remove", jobLabel({ project, name }), {
  danger: true, question: "All versions are deleted, so no rollback can use them.",
  fields: h("label", {}, h("input", { type: "checkbox", name: "force" }), "Force: remove it even if a job uses it"),
}, async (form) => {
  await post("/v1/secrets/remove", { project, name, force: form.has("force") });
  return `${jobLabel({ project, name })} was removed`;
});

export function secretsView() {
  const answer = use("/v1/secrets", 5000);
  const secrets = answer && [...groupBy(answer.items.filter(isListed), jobLabel).values()].map((all) => ({ ...(all.find((it) => it.latest) ?? all.at(-1)), all }));
  return [
    heading("Secrets", null, setValue()),
    note("Only tasks can read the values."),
    unanswered(answer),
    card(null, search(), table(matches(secrets, jobLabel), {
      Secret: jobLabel,
      Version: ({ version }) => version,
      Changed: (it) => it.created_at_ms && since(it.created_at_ms),
      "Used by": ({ all }) => join(all.flatMap((it) => it.used_by.map((job) => (it.latest ? job : `${job} (older version)`)))),
      "Stored on": ({ holders }) => join(holders.map(label)),
      "": (it) => h("div", { class: "actions" }, setValue(it), remove(it)),
    }, { key: jobLabel, empty: secrets?.length ? "No secret matches the filter." : "There are no secrets." })),
  ];
}

// The views of users and of sessions.

import { action } from "./actions.js";
import { ask, path, post, signOut } from "./api.js";
import { h } from "./dom.js";
import { join, time } from "./format.js";
import { use } from "./store.js";
import { badge, card, facts, field, heading, matches, note, ranked, search, since, table, withCode } from "./widgets.js";

const PERMISSIONS = ["processes", "ports", "host-mounts", "devices", "host-network", "privileged", "other-volumes", "other-networks"];
const CREDENTIALS = { invite: "unused one-time line", key: "key", token: "token" };
const DAY = 86_400_000;

const menu = (text, name, options) => h("label", { class: "field" }, text, h("select", { name }, options.map(([value, shown]) => h("option", { value }, shown ?? value))));
const expiry = ({ expires_at_ms: at }) => ranked(at ?? Infinity, at ? time(at) : "never");

const addUser = () => action("Add", "a user", {
  primary: true, question: "A user is one key or one token, so add one for each machine.",
  fields: [
    field("Name", { name: "name", required: true }),
    menu("Role", "role", [["viewer"], ["deployer"], ["admin"]]),
    h("div", { class: "for-deployer" },
      field("Projects", { name: "projects", placeholder: "shop, blog" }), field("Host names", { name: "hosts", placeholder: "shop.example.org" }),
      h("div", { class: "list", role: "group", "aria-label": "Permissions" }, PERMISSIONS.map((value) => h("label", {}, h("input", { type: "checkbox", name: "allow", value }), value))),
      note("Most permissions amount to root on a node. The manual's page on users explains each.")),
    h("div", { class: "not-for-admin" }, menu("Credential", "kind", [["token", "a token, for a browser or a program"], ["line", "a one-time line, for the command line"]])),
    field("Valid for days", { name: "days", type: "number", min: 1, placeholder: "no limit" }),
  ],
}, async (form) => {
  const words = (name) => form.get(name).split(/[\s,]+/).filter(Boolean);
  const role = form.get("role");
  const access = { role, ...(role === "deployer" && { projects: words("projects"), hosts: words("hosts"), allow: form.getAll("allow") }) };
  const token = role !== "admin" && form.get("kind") === "token";
  const { credential, warnings = [] } = await post("/v1/users", { name: form.get("name"), access, token, valid_for_ms: form.get("days") * DAY || undefined });
  return [
    h("p", {}, withCode(token ? "Send this token over a private channel. It is not shown again."
      : "Send this line over a private channel. The user passes it to `starling context add` within 24 hours, and then runs `starling open`.")),
    h("pre", { class: "credential" }, credential),
    warnings.map((text) => h("p", { class: "callout warning" }, h("span", {}, withCode(text)))),
  ];
});

const removeUser = ({ name }) => action("Remove", name, { danger: true, question: "The credential is revoked, and its sessions end on all nodes." }, async () => {
  const { added_users: users, exposed, jobs } = await (await ask(path`/v1/users/${name}`, { method: "DELETE" })).json();
  const remains = [["Users it added", users], ["Secrets it could read", exposed], ["Jobs it could change", jobs]].filter(([, names]) => names);
  return remains.length ? [h("p", {}, `${name} was removed. These stay as they are:`), facts(remains.map(([text, names]) => [text, join(names)]))] : `${name} was removed`;
});

export function usersView() {
  const users = use("/v1/users", 5000)?.items;
  return [heading("Users", null, addUser()), card(null, search(), table(matches(users, ({ name }) => name), {
    User: ({ name }) => name,
    Role: ({ access }) => access.role,
    Details: ({ access }) => join(["projects", "hosts", "allow"].map((key) => access[key] && `${key}: ${join(access[key])}`), "; "),
    Credential: ({ kind }) => CREDENTIALS[kind],
    Expires: expiry,
    "Added by": (user) => user.added_by,
    "": (user) => h("div", { class: "actions" }, removeUser(user)),
  }, { key: ({ name }) => name, empty: users?.length ? "No user matches the filter." : "There are no users. The node's own socket and token need none." }))];
}

const endSession = ({ id, user, current }) => action(current ? "Sign out" : "End", current ? "of this browser" : `a session of ${user}`, {
  isOwn: true, question: !current && "That browser is signed out. Its user can sign in again with a valid credential.",
}, async () => {
  await ask(path`/v1/sessions/${id}`, { method: "DELETE" });
  if (current) signOut();
  return "The session has ended";
});

export function sessionsView() {
  const sessions = use("/v1/sessions", 5000)?.items;
  const own = sessions?.find(({ current }) => current);
  return [
    heading("Sessions", null, own && endSession(own)),
    note("The browsers that are signed in to this node. A session lasts 30 days, unless its user is removed or expires."),
    card(null, null, table(sessions?.toReversed(), {
      User: ({ user }) => user,
      Browser: ({ client }) => client,
      From: ({ from }) => from,
      "Signed in": (it) => since(it.created_at_ms),
      Expires: expiry,
      "": (it) => h("div", { class: "actions" }, it.current ? badge("ok", "this browser") : endSession(it)),
    }, { key: ({ id }) => id })),
  ];
}

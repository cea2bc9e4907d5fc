// Entry point of the web UI: sign-in, the header and routing.

import { isSignedIn, signIn } from "./api.js";
import { backupsView } from "./backups.js";
import { deployView } from "./deploy.js";
import { h, render } from "./dom.js";
import { count, time } from "./format.js";
import { interferenceView } from "./interference.js";
import { jobView } from "./job.js";
import { jobsView, schedulesView, volumesView } from "./lists.js";
import { nodeView, nodesView } from "./node.js";
import { overview } from "./overview.js";
import { projectView } from "./project.js";
import { href, route } from "./route.js";
import { searchBox, searchView } from "./search.js";
import { secretsView } from "./secrets.js";
import { projectsView } from "./sharing.js";
import { changed, draw, firstError, isAdmin, mayChange, resource, start, use, watchEvents } from "./store.js";
import { taskView } from "./task.js";
import { eventsView } from "./timeline.js";
import { sessionsView, usersView } from "./users.js";
import { whatifView } from "./whatif.js";
import { badge, button, failure, heading, link, loading, note, withCode } from "./widgets.js";

/** Each view's function, the menu entry that it belongs to, and the test of the user's role. */
const VIEWS = new Map([
  ["", [overview, "Overview"]],
  ["jobs", [jobsView, "Jobs"]],
  ["job", [jobView, "Jobs"]],
  ["task", [taskView, "Jobs"]],
  ["schedules", [schedulesView, "Schedules"]],
  ["nodes", [nodesView, "Nodes"]],
  ["node", [nodeView, "Nodes"]],
  ["volumes", [volumesView, "Volumes"]],
  ["projects", [projectsView, "Projects"]],
  ["project", [projectView, "Projects"]],
  ["events", [eventsView, "Events"]],
  ["interference", [interferenceView, "Interference"]],
  ["whatif", [whatifView, "What if"]],
  ["secrets", [secretsView, "Secrets", mayChange]],
  ["backups", [backupsView, "Backups", isAdmin]],
  ["users", [usersView, "Users", isAdmin]],
  ["sessions", [sessionsView]],
  ["search", [searchView]],
  ["deploy", [deployView, undefined, mayChange]],
]);
const MENU = ["", "jobs", "schedules", "projects", "nodes", "volumes", "events", "interference", "whatif", "secrets", "backups", "users"];

const [header, main] = document.querySelectorAll("header, main");
/** The state of the last attempt to sign in: `isBusy` or an `error`. */
let entry = {};

async function enter(token) {
  entry = { isBusy: true };
  changed();
  entry = await signIn(token).then(() => ({}), (error) => ({ error }));
  draw();
}

/** Signs in with the token in the URL, after removing it, so that it is neither shared nor stored in the browser history. */
function takeToken() {
  const [, token] = location.hash.match(/^#token=(.+)$/) ?? [];
  if (!token) return;
  history.replaceState(null, "", "#/");
  enter(decodeURIComponent(token));
}

function signInForm() {
  const submit = (event) => {
    event.preventDefault();
    enter(event.target.token.value);
  };
  return h("form", { class: "card token", onsubmit: submit }, h("h1", {}, "Sign in"),
    h("p", {}, withCode("Run `starling open`, or enter a token from `starling user add --token`. This browser then stays signed in for 30 days.")),
    h("input", { name: "token", type: "password", autocomplete: "off", required: true, autofocus: true, "aria-label": "Token", placeholder: "Token" }),
    failure(entry.error && { message: entry.error.message }),
    h("button", { class: "primary", disabled: entry.isBusy }, "Sign in"));
}

/** The level and the text of the cluster's state. */
function summary({ data, error, at }) {
  if (error) return ["error", at ? `No data since ${time(at)}` : "No data"];
  if (!data) return ["idle", "Loading…"];
  const problems = data.problems.length + (data.more_problems ?? 0);
  return [data.level, problems ? count(problems, "problem") : "No problems"];
}

function page() {
  const brand = link(href(""), "Starling", { class: "brand" });
  const manual = link("/docs/", "Manual", { class: "manual" });
  // This also discards the data of the previous session.
  if (entry.isBusy && isSignedIn()) return render(main, loading());
  if (!isSignedIn()) {
    render(header, [brand, manual]);
    return render(main, signInForm());
  }
  const status = resource("/v1/status");
  watchEvents();
  const user = use("/v1/access", Infinity)?.user;
  const { place, view, id, query } = route();
  const [content, section, isAllowed = () => true] = VIEWS.get(view) ?? VIEWS.get("");
  const [level, text] = summary(status);
  const item = (name, [, title, isListed = () => true] = VIEWS.get(name)) => isListed() && link(href(name), title, { "aria-current": title === section && "page" });
  render(header, [
    button("Skip to content", () => main.focus(), { class: "skip" }), brand, searchBox(),
    h("span", { id: "health", role: "status" }, link(href(""), badge(level, text))),
    user && (mayChange() ? link(href("deploy"), "Deploy", { class: "button primary" }) : badge("idle", "Read-only")),
    user && link(href("sessions"), user, { class: "button account", title: "Sessions and sign-out" }),
    h("nav", { "aria-label": "Views" }, MENU.map((name) => item(name)), manual),
  ]);
  const body = !user ? loading() : isAllowed() ? content(id, query) : [heading("Not allowed"), note(`The role of ${user} on this node does not permit this view.`)];
  render(main, [failure(firstError() ?? entry.error), h("div", { key: place }, body)]);
  document.title = `${level === "error" ? "(!) " : ""}${main.querySelector("h1")?.textContent ?? "Loading"} · Starling`;
}

let { place } = route();
addEventListener("hashchange", () => {
  entry.error = undefined;
  takeToken();
  draw();
  if (place === route().place) return;
  ({ place } = route());
  if (place !== "search") main.focus();
  scrollTo(0, 0);
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.closest("input, textarea, select, .terminal")) return;
  event.preventDefault();
  header.querySelector("input")?.focus();
});
takeToken();
start(page);

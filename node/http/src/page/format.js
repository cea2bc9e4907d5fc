// Formats quantities and times, in the units of the command line.

export function bytes(count) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  while (count >= 1024 && unit + 1 < units.length) {
    count /= 1024;
    unit += 1;
  }
  return `${count >= 100 ? Math.round(count) : Number(count.toFixed(1))} ${units[unit]}`;
}

/** Formats "part of whole" in the unit of the whole. */
export function share(part, whole) {
  const [, unit] = bytes(whole).split(" ");
  const size = 1024 ** ["B", "KiB", "MiB", "GiB", "TiB", "PiB"].indexOf(unit);
  const scaled = (bytes) => Number((bytes / size).toFixed(bytes / size < 10 ? 1 : 0));
  return `${scaled(part)} of ${scaled(whole)} ${unit}`;
}

export function cores(millis) {
  const digits = millis < 1000 ? 2 : millis < 10_000 ? 1 : 0;
  return Number((millis / 1000).toFixed(digits)).toString();
}

export function span(ms) {
  const seconds = Math.floor(ms / 1000);
  if (seconds < 1) return `${Math.round(ms)} ms`;
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 86_400) return `${Math.floor(seconds / 3600)} h ${Math.floor(seconds / 60) % 60} min`;
  return `${Math.floor(seconds / 86_400)} d ${Math.floor(seconds / 3600) % 24} h`;
}

export const ago = (at) => `${span(Math.max(0, Date.now() - at))} ago`;

const CLOCK = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit", second: "2-digit", hour12: false });
const DATE = new Intl.DateTimeFormat(undefined, { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit", hour12: false });

/** Formats a time, with the date if it is 12 hours or more from now. */
export function time(at) {
  return Math.abs(Date.now() - at) < 12 * 3_600_000 ? CLOCK.format(at) : DATE.format(at);
}

export function count(number, word) {
  return `${number} ${word}${number === 1 ? "" : "s"}`;
}

export const times = (factor) => `${factor.toFixed(factor < 10 ? 1 : 0)}×`;

/** The display name of a node. */
export const label = (node) => (node ? node.name || node.id.slice(0, 8) : "none");

/** The display name of a job. */
export function jobLabel(job) {
  const name = job.name || job.id || job.task?.split(".")[0] || "";
  return job.project ? `${job.project}/${name}` : name;
}

/** One of a few colours for each job, the same on every node. */
export function colour(id) {
  let sum = 0;
  for (const letter of id) sum = (sum * 31 + letter.charCodeAt(0)) % 360_000;
  return `var(--job-${sum % 10})`;
}

/** The displayed state of a job, with the progress of a rolling update. */
export function jobState(job) {
  if (job.state !== "active") return job.state;
  const words = { "under-way": "updating", paused: "update paused" }[job.update?.state];
  if (words) return `${words}, ${job.update.ready} of ${job.count} ready`;
  return job.target?.state === "asleep" ? "asleep" : job.state;
}

// Rendering. Views describe their content with `h`, and `render` changes only the parts of the document that differ,
// which preserves focus, selection and typed text. Strings always become text, never markup.

const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "line", "text", "title", "path"]);
/** Properties that the user can change, so that their attributes are only defaults. */
const LIVE = new Set(["value", "checked", "selected"]);

/**
 * Describes an element. `props` has attributes, listeners (`onclick`), a `style` object, and a `key` that identifies the
 * element in its array. A child is a description, a string, an existing element or an array. Falsy children are skipped.
 */
export const h = (tag, props = {}, ...children) => ({ tag, props, children });

/** The last rendered description of each element, and its child nodes by key. */
const lastShown = new WeakMap();
const lastChildren = new WeakMap();

function setProp(element, name, value) {
  if (name.startsWith("on")) element[name] = value;
  else if (name === "style") Object.entries(value).forEach((entry) => element.style.setProperty(...entry));
  else if (LIVE.has(name)) element[name] = value;
  else if (value === undefined || value === false) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? "" : value);
}

/** Updates `node` to match `child`, or creates it. */
export function patch(child, node) {
  if (child instanceof Node) return child;
  if (!child.tag) {
    node ??= new Text();
    if (node.data !== String(child)) node.data = child;
    return node;
  }
  node ??= SVG_TAGS.has(child.tag) ? document.createElementNS(SVG, child.tag) : document.createElement(child.tag);
  if (lastShown.get(node) === child) return node;
  const before = lastShown.get(node)?.props ?? {};
  for (const name of Object.keys({ ...before, ...child.props })) {
    if (name !== "key" && child.props[name] !== before[name]) setProp(node, name, child.props[name]);
  }
  lastShown.set(node, child);
  render(node, child.children);
  return node;
}

/** Updates the children of `parent` to match `children`. */
export function render(parent, children) {
  const before = lastChildren.get(parent) ?? new Map();
  const now = new Map();
  const visit = (child, prefix, at) => {
    if (Array.isArray(child)) return child.forEach((item, index) => visit(item, `${prefix}${at}.`, index));
    if (!child) return;
    const key = `${prefix}${child.props?.key ?? at} ${child.tag ?? child.nodeName}`;
    now.set(key, patch(child, before.get(key)));
  };
  visit(children, "", "");
  // Stale nodes go first, so that the others need not move. A moved node loses the focus.
  for (const [key, node] of before) if (now.get(key) !== node) node.remove();
  let next = parent.firstChild;
  for (const node of now.values()) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
  lastChildren.set(parent, now);
}

// A minimal virtual DOM. Strings only ever become text nodes, so no data can turn into markup.

/**
 * Describes an element. The tag may have classes, as in `div.card.wide`.
 * @param {string} selector
 * @param {Record<string, unknown> | null} [attributes]
 * @param {Content[]} content
 * @returns {VNode}
 */
export function h(selector, attributes, ...content) {
  const [tag, ...classes] = selector.split(".");
  const names = [...classes, attributes?.class].filter(Boolean).join(" ");
  return { tag, attributes: { ...attributes, class: names || null }, children: flatten(content) };
}

/** @type {(content: Content) => (VNode | string)[]} */
function flatten(content) {
  if (Array.isArray(content)) return content.flatMap(flatten);
  // An omitted child keeps its position, so that its siblings keep their elements and their focus.
  if (content === null || content === undefined || content === false) return [""];
  return [typeof content === "number" ? String(content) : content];
}

/** @type {WeakMap<Node, VNode>} */
const rendered = new WeakMap();

/**
 * Makes `content` the children of `parent`. Elements are updated in place, which preserves focus and selection.
 * @param {Element} parent
 * @param {Content} content
 */
export function patch(parent, content) {
  const children = flatten(content);
  children.forEach((child, index) => {
    const old = parent.childNodes[index];
    const node = typeof child === "string" ? patchText(old, child) : patchElement(parent, old, child);
    if (!old) parent.append(node);
    else if (old !== node) old.replaceWith(node);
  });
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

/** @type {(old: Node | undefined, text: string) => Node} */
function patchText(old, text) {
  if (!(old instanceof Text)) return new Text(text);
  if (old.data !== text) old.data = text;
  return old;
}

/** @type {(parent: Element, old: Node | undefined, next: VNode) => Element} */
function patchElement(parent, old, next) {
  const previous = old && rendered.get(old);
  const isReused = previous?.tag === next.tag;
  const namespace = next.tag === "svg" ? "http://www.w3.org/2000/svg" : parent.namespaceURI;
  const element = /** @type {HTMLElement} */ (isReused ? old : document.createElementNS(namespace, next.tag));
  const before = isReused ? previous.attributes : {};
  patch(element, next.children);
  for (const name of Object.keys({ ...next.attributes, ...before })) {
    const value = next.attributes[name];
    if (name === "after" || value === before[name]) continue;
    if (name.startsWith("on") || name === "value") Reflect.set(element, name, value ?? null);
    // The content security policy forbids the attribute, but not the object model.
    else if (name === "style") element.style.cssText = String(value ?? "");
    else if (value === null || value === undefined || value === false) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  rendered.set(element, next);
  if (typeof next.attributes.after === "function") next.attributes.after(element);
  return element;
}

/**
 * Returns an event handler that passes on the value of its input element.
 * @param {(value: string) => void} handle
 */
export function withValue(handle) {
  return (/** @type {Event} */ event) => handle(/** @type {HTMLInputElement} */ (event.target).value);
}

// Creates and updates the elements of the dashboard. A string always becomes a text node.

/** @import {Child} from "./types.js" */
import { count } from "./format.js";

/** @type {(tag: string, className: string, ...children: Child[]) => HTMLElement} */
export function html(tag, className, ...children) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...children.filter((child) => child !== null));
  return element;
}

/** @type {(element: Element, attributes: Record<string, string | number>) => Element} */
export function withAttributes(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, `${value}`);
  return element;
}

/**
 * @type {(tag: string, attributes: Record<string, string | number>,
 *   ...children: (Node | string)[]) => Element}
 */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  element.append(...children);
  return withAttributes(element, attributes);
}

/** @type {(id: string) => HTMLElement} */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html has no element ${id}`);
  return element;
}

/**
 * Makes the children of `parent` equal to `wanted`. Nodes are updated in place, so that a refresh
 * keeps the selection, the focus and scroll positions.
 * @type {(parent: Element, wanted: Node[]) => void}
 */
function patch(parent, wanted) {
  const present = [...parent.childNodes];
  for (const extra of present.slice(wanted.length)) extra.remove();
  wanted.forEach((node, index) => {
    const old = present[index];
    if (!old) {
      parent.append(node);
    } else if (old instanceof Element && node instanceof Element && old.tagName === node.tagName) {
      for (const name of old.getAttributeNames()) {
        if (!node.hasAttribute(name)) old.removeAttribute(name);
      }
      for (const { name, value } of node.attributes) {
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      }
      patch(old, [...node.childNodes]);
    } else if (!old.isEqualNode(node)) {
      old.replaceWith(node);
    }
  });
}

/** @type {(id: string, ...children: Child[]) => void} */
export function fill(id, ...children) {
  patch(byId(id), [...html("div", "", ...children).childNodes]);
}

/** @type {(text: string) => Element} */
export const code = (text) => html("code", "", text);
/** @type {(text: string) => Element} One line, which is cut if it does not fit. */
export const address = (text) => withAttributes(html("code", "muted line", text), { title: text });
/** @type {(text: string) => Element} */
export const empty = (text) => html("p", "empty", text);
/** @type {(text: string, tone: string) => Element} */
export const badge = (text, tone) => html("span", `badge ${tone}`, text);
/** @type {(left: Child, right: Child) => Element} */
export const spread = (left, right) => html("div", "spread", left, right);

/** @type {(fraction: number, tone: string) => Element} */
export function bar(fraction, tone) {
  const rect = svg("rect", { width: `${(fraction * 100).toFixed(1)}%`, height: "100%" });
  return svg("svg", { class: `bar ${tone}`, "aria-hidden": "true" }, rect);
}

/**
 * Returns a list of names and values, without the values that are null.
 * @type {(entries: Record<string, Child>) => Element}
 */
export function facts(entries) {
  const present = Object.entries(entries).filter(([, value]) => value !== null);
  const pairs = present.map(([name, value]) => [html("dt", "", name), html("dd", "", value)]);
  return html("dl", "facts", ...pairs.flat());
}

/** @type {(items: Child[][], whenEmpty: string) => Element} */
export function rows(items, whenEmpty) {
  if (items.length === 0) return empty(whenEmpty);
  return html("ul", "rows", ...items.map((item) => html("li", "", ...item)));
}

/** @type {(shown: number, total: number, noun: string) => Child} */
export function truncationNote(shown, total, noun) {
  if (shown >= total) return null;
  return html("p", "muted footnote", `Showing ${shown} of ${count(total)} ${noun}.`);
}

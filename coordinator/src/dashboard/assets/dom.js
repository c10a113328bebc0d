// Updates the page in place, so that focus, selection and scroll positions survive.

/**
 * Returns an element that the page's frame always has.
 * @template {Element} T
 * @param {string} selector
 * @param {new () => T} type
 * @returns {T}
 */
export function element(selector, type) {
  const found = document.querySelector(selector);
  if (!(found instanceof type)) throw new Error(`the page has no ${selector}`);
  return found;
}

/**
 * Formats a time in the browser's time zone, with the date unless it is today.
 * @param {number} ms
 * @returns {string}
 */
export function formatTime(ms) {
  const time = new Date(ms);
  const isToday = time.toDateString() === new Date().toDateString();
  const dateStyle = isToday ? undefined : "medium";
  return time.toLocaleString(undefined, { dateStyle, timeStyle: "medium", hourCycle: "h23" });
}

/**
 * Makes the content of `region` equal to `html`, which the coordinator has rendered and escaped.
 * @param {Element} region
 * @param {string} html
 */
export function update(region, html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  for (const time of template.content.querySelectorAll("time")) {
    const ms = Number(time.dataset.ms);
    time.textContent = formatTime(ms);
    time.title = new Date(ms).toJSON();
  }
  updateChildren(region, template.content);
}

/**
 * @param {Node} parent
 * @param {Node} model
 */
function updateChildren(parent, model) {
  const wanted = [...model.childNodes];
  wanted.forEach((node, at) => {
    const current = parent.childNodes[at];
    if (!current) {
      parent.appendChild(node);
    } else if (current.nodeName !== node.nodeName) {
      current.replaceWith(node);
    } else if (current instanceof Element && node instanceof Element) {
      updateAttributes(current, node);
      updateChildren(current, node);
    } else if (current.nodeValue !== node.nodeValue) {
      current.nodeValue = node.nodeValue;
    }
  });
  for (const surplus of [...parent.childNodes].slice(wanted.length)) surplus.remove();
}

/**
 * @param {Element} current
 * @param {Element} model
 */
function updateAttributes(current, model) {
  for (const name of current.getAttributeNames()) {
    // The user decides whether a <details> element is open.
    if (name !== "open" && !model.hasAttribute(name)) current.removeAttribute(name);
  }
  for (const { name, value } of model.attributes) {
    if (name !== "open" && current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
}

// Helpers that build the page. Their input is always inserted as text, never as markup.

export const $ = (selector, within = document) => within.querySelector(selector);

export function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

// Rewriting unchanged text would clear the user's selection.
export function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

// Shows a row for each item. Rows are reused across refreshes, so that no click is lost and an open plan stays open.
export function showRows(list, items, keyOf, create, update) {
  const before = new Map([...list.children].map((row) => [row.dataset.key, row]));
  items.forEach((item, place) => {
    const key = String(keyOf(item));
    const row = before.get(key) ?? create(item);
    before.delete(key);
    row.dataset.key = key;
    update(row, item);
    if (list.children[place] !== row) list.insertBefore(row, list.children[place] ?? null);
  });
  while (list.children.length > items.length) list.lastElementChild.remove();
}

export function duration(seconds) {
  if (seconds < 1) return `${Number((seconds * 1000).toPrecision(seconds < 0.1 ? 2 : 3))} ms`;
  if (seconds < 120) return `${seconds.toFixed(seconds < 10 ? 1 : 0)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`;
}

// Times and ages use the cluster's clock, which may differ from the browser's.
export const ago = (us, nowUs) => `${duration(Math.max(1, (nowUs - us) / 1e6))} ago`;
export const timeOfDay = (us) => new Date(us / 1000).toLocaleTimeString("en-GB");
export const dateAndTime = (time) => new Date(time).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" });

export function bytes(count) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(count, 1)) / 3));
  return `${Number((count / 1000 ** power).toPrecision(3))} ${["bytes", "kB", "MB", "GB", "TB"][power]}`;
}

export const counted = (count, word) => `${count.toLocaleString("en")} ${word}${count === 1 ? "" : "s"}`;

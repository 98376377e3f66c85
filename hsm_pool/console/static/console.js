// Live refresh, dialogs, copy buttons and the theme switch. Pages and forms also work without this script.
const dialog = document.querySelector("dialog");
const live = document.getElementById("live");
const PLACEHOLDER = new RegExp(dialog?.dataset.placeholder);

async function load(url) {
  const response = await fetch(url, { headers: { "X-Console-Fetch": "1" }, signal: AbortSignal.timeout(30000) });
  return new DOMParser().parseFromString(await response.text(), "text/html");
}

// Updates a node in place, so that focus, selection and scroll positions survive a refresh.
function morph(node, next) {
  if (node.isEqualNode(next)) return;
  if (node.nodeName !== next.nodeName || node.nodeType !== Node.ELEMENT_NODE) return node.replaceWith(next);
  if (node.id && node.id === next.id && node.hasAttribute("data-keep")) return;
  for (const name of node.getAttributeNames()) if (!next.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of next.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  const [children, wanted] = [[...node.childNodes], [...next.childNodes]];
  wanted.forEach((child, index) => (children[index] ? morph(children[index], child) : node.append(child)));
  children.slice(wanted.length).forEach((child) => child.remove());
}

async function refresh() {
  const content = document.getElementById("content");
  if (!content?.dataset.refresh) return;
  setTimeout(async () => {
    if (!document.hidden && live?.getAttribute("aria-pressed") !== "false") {
      const page = await load(location.href).catch(() => null);
      const next = page?.getElementById("content");
      document.getElementById("offline").hidden = Boolean(next);
      // A page that recovers from a problem has a different heading and buttons.
      if (next && next.dataset.page !== content.dataset.page && !dialog.open) return location.reload();
      if (next?.dataset.page === content.dataset.page) morph(content, next);
    }
    refresh();
  }, 1000 * content.dataset.refresh);
}

async function openForm(link) {
  const form = (await load(link.href).catch(() => null))?.querySelector("form.action");
  if (!form) return location.assign(link.href);
  dialog.replaceChildren(form);
  dialog.showModal();
}

// The same as quote in command_lines.py.
function quote(text) {
  if (/^[\w@%+=:,./-]+$/.test(text) && !PLACEHOLDER.test(text)) return text;
  const control = /(?! )[\p{C}\p{Z}]/u;
  if (!control.test(text)) return `'${text.replaceAll("'", `'"'"'`)}'`;
  const escapes = { "\n": "\\n", "\t": "\\t", "\\": "\\\\", "'": "\\x27" };
  const hex = (each) => [...new TextEncoder().encode(each)].map((byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
  return `$'${[...text].map((each) => escapes[each] ?? (control.test(each) ? hex(each) : each)).join("")}'`;
}

// The same as Field.arguments in forms.py.
function argumentsOf(input) {
  if (input.tagName === "SELECT") return input.selectedOptions[0].dataset.arguments;
  const aliases = new Map(Object.entries(JSON.parse(input.dataset.aliases ?? "{}")));
  const values = input.value.split("\n").map((line) => line.trim()).filter(Boolean).map((line) => aliases.get(line) ?? line);
  if (!values.length && input.required) return `${input.dataset.option} ${input.name.toUpperCase()}`.trim();
  const option = input.dataset.option || (values[0]?.startsWith("-") ? "--" : "");
  return values.map((value) => `${option} ${quote(value)}`.trim()).join(" ") || (input.dataset.whenEmpty ?? "");
}

// A private key must not reach the console in any format, so the form sends only PEM certificates.
function certificatesIn(text) {
  return (text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? []).join("\n");
}

function setCertificates(area, text, problem = "") {
  if (text.includes("PRIVATE KEY")) problem = "That is a private key. Give only the officers' certificates.";
  area.value = problem ? "" : text;
  area.setCustomValidity(problem);
  if (problem) area.reportValidity();
}

// A textarea turns CR and CRLF into LF, and cannot keep NUL. A secret's field shows them as symbols instead, as
// with_symbols in text.py does. While its legend is hidden, such a symbol stands for itself.
function insertExactly(event) {
  const area = event.target;
  if (!area.matches?.("[data-secret]")) return;
  const text = (event.clipboardData ?? event.dataTransfer).getData("text/plain");
  const legend = area.nextElementSibling;
  const [hasControls, symbols] = [/[\r\0]/.test(text), /[←◊]/];
  const isAmbiguous = legend.hidden ? hasControls && symbols.test(area.value + text) : symbols.test(text);
  if (!hasControls && !isAmbiguous) return;
  event.preventDefault();
  if (isAmbiguous) {
    area.setCustomValidity("This field uses ← and ◊ as symbols, so it cannot take this text. Use the command below.");
    return area.reportValidity();
  }
  legend.hidden = false;
  area.focus();
  if (event.type === "drop") area.selectionStart = area.selectionEnd;
  document.execCommand("insertText", false, text.replaceAll("\r", "←").replaceAll("\0", "◊"));
}

// Unlike Blob.text, FileReader decodes UTF-16 with a byte order mark.
function readText(file) {
  return new Promise((resolve) => {
    const reader = new FileReader();
    reader.onloadend = () => resolve(reader.result ?? "");
    reader.readAsText(file.slice(0, 65536));
  });
}

// The Clipboard API needs localhost or HTTPS. On other addresses, only the older command is available.
function copyWithCommand(text) {
  const write = (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", write);
  const copied = document.execCommand("copy");
  document.removeEventListener("copy", write);
  return copied;
}

async function copy(button) {
  const source = button.previousElementSibling;
  const text = button.dataset.copy || source.textContent;
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    getSelection().selectAllChildren(source);
    if (!copyWithCommand(text)) return;
  }
  button.textContent = "Copied";
  setTimeout(() => (button.textContent = "Copy"), 1500);
}

function switchTheme() {
  const root = document.documentElement;
  const current = root.dataset.theme || (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
  root.dataset.theme = current === "dark" ? "light" : "dark";
  document.cookie = `mhsm-theme=${root.dataset.theme}; path=/; max-age=31536000; samesite=lax`;
}

document.addEventListener("click", (event) => {
  const target = event.target.closest("a, button");
  if (!target || event.ctrlKey || event.metaKey || event.shiftKey) return;
  if (target.matches("a[href^='/actions/']")) {
    event.preventDefault();
    openForm(target);
  } else if (target.matches("dialog [data-cancel]")) {
    event.preventDefault();
    dialog.close();
  } else if (target.matches("[data-copy]")) copy(target);
  else if (target.id === "theme") switchTheme();
  else if (target === live) live.setAttribute("aria-pressed", live.getAttribute("aria-pressed") === "false");
});

document.addEventListener("input", async ({ target }) => {
  const area = target.form?.querySelector("[data-certificates]");
  if (target.matches("[data-secret]")) target.setCustomValidity("");
  if (target === area) setCertificates(area, area.value);
  if (area && target.type === "file") {
    const files = [...target.files];
    const texts = await Promise.all(files.map(readText));
    const other = files.find((_, index) => !certificatesIn(texts[index]));
    setCertificates(area, texts.join("\n"), other ? `${other.name} is not a certificate in PEM format.` : "");
  }
  const preview = target.form?.querySelector("[data-start]");
  if (preview) {
    const parts = [...target.form.querySelectorAll("[data-option]")].map(argumentsOf);
    const last = parts.filter((text) => text.startsWith("-- "));
    const others = parts.filter((text) => !last.includes(text));
    const words = [preview.dataset.start, ...others, preview.dataset.end, ...last].filter(Boolean).join(" ").split(" ");
    const bare = words.join(" ").replace(/'[^']*'/g, "''").split(" ");
    const tag = (word) => (bare.includes(word) && PLACEHOLDER.test(word) ? "var" : "span");
    const spans = words.map((word) => Object.assign(document.createElement(tag(word)), { textContent: word }));
    preview.replaceChildren(...spans.flatMap((span) => [" ", span]).slice(1));
  }
});

document.addEventListener("formdata", ({ target, formData }) => {
  const area = target.querySelector("[data-certificates]");
  if (area) formData.set(area.name, certificatesIn(area.value));
  const secret = target.querySelector("[data-secret]");
  if (!secret) return;
  // A browser would send every line end as CRLF.
  const value = secret.nextElementSibling.hidden ? secret.value : secret.value.replaceAll("←", "\r").replaceAll("◊", "\0");
  formData.delete(secret.name);
  formData.set(`${secret.name}_json`, JSON.stringify(value));
});

for (const type of ["paste", "drop"]) document.addEventListener(type, insertExactly);

document.addEventListener("submit", ({ target }) => {
  if (target.matches("form.action")) target.querySelector("[type=submit]").disabled = true;
});
addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
dialog?.addEventListener("close", () => dialog.replaceChildren());
refresh();

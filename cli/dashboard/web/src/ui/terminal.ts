// A terminal emulator that fills an element.
import "@xterm/xterm/css/xterm.css";

export async function openTerminal(element: HTMLElement) {
  const { FitAddon, Terminal } = await import("../lazy/xterm");
  const terminal = new Terminal({
    fontFamily: getComputedStyle(element).getPropertyValue("--mono"),
    fontSize: 13,
    minimumContrastRatio: 4.5,
    theme: { background: "#0d1117", foreground: "#e6eaf0" },
    // A container's output must not be able to offer links.
    linkHandler: { activate: () => undefined },
  });
  // Shift+Tab leaves the terminal, which would otherwise trap the keyboard.
  terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));
  const addon = new FitAddon();
  terminal.loadAddon(addon);
  terminal.open(element);
  const fit = () => addon.fit();
  const resize = new ResizeObserver(fit);
  resize.observe(element);
  fit();
  const dispose = () => {
    resize.disconnect();
    terminal.dispose();
  };
  return { terminal, dispose };
}

// Selects the light or the dark theme: the user's choice, or else the system's.
import { Cell } from "../cell";

const system = matchMedia("(prefers-color-scheme: dark)");
export const isDark = new Cell(false);

function apply() {
  const theme = localStorage.getItem("theme") ?? (system.matches ? "dark" : "light");
  document.documentElement.dataset.theme = theme;
  isDark.set(theme === "dark");
}

export function toggleTheme() {
  if (isDark.value === system.matches) localStorage.setItem("theme", isDark.value ? "light" : "dark");
  else localStorage.removeItem("theme");
  apply();
}

system.addEventListener("change", apply);
apply();

// xterm.js, as a file that loads with the first terminal.
export { FitAddon } from "@xterm/addon-fit";
export { Terminal } from "@xterm/xterm";

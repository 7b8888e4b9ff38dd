// Bundles the page into gzip files. Usage: node build.js [DIR | --check]; DIR defaults to dist, which Rust embeds.
import { build } from "esbuild";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { gunzipSync, gzipSync } from "node:zlib";

const read = (path) => readFileSync(path, "utf8");

// Each library in src/lazy is a file of its own, which loads on first use.
const lazy = {
  name: "lazy",
  setup(bundler) {
    bundler.onResolve({ filter: /\/lazy\/\w+$/ }, ({ path }) => ({ path: `/${basename(path)}.js`, external: true }));
  },
};

// xterm.js has no support for a CSP: give its style elements the page's nonce, and set styles through the CSSOM.
const xtermUnderCsp = {
  name: "xterm-under-csp",
  setup(bundler) {
    bundler.onLoad({ filter: /xterm\.mjs$/ }, ({ path }) => {
      let contents = read(path);
      for (const [pattern, replacement] of [
        [/[\w.]+\.createElement\("style"\)/g, 'Object.assign($&,{nonce:document.querySelector("[nonce]").nonce})'],
        [/(\w+)\.setAttribute\("style",(`.*?;`)\)/g, "$1.style.cssText=$2"],
      ]) {
        if (!contents.match(pattern)) throw new Error(`xterm.js no longer contains ${pattern}; update build.js`);
        contents = contents.replace(pattern, replacement);
      }
      return { contents };
    });
  },
};

const { outputFiles } = await build({
  entryPoints: { app: "src/main.tsx", uplot: "src/lazy/uplot.ts", xterm: "src/lazy/xterm.ts" },
  outdir: "dist",
  bundle: true,
  minify: true,
  format: "esm",
  target: "es2022",
  write: false,
  plugins: [lazy, xtermUnderCsp],
});
const libraries = Object.keys(JSON.parse(read("package.json")).dependencies);
const files = {
  ...Object.fromEntries(outputFiles.map((file) => [basename(file.path), file.text])),
  "icon.svg": read("icon.svg"),
  "licenses.txt": libraries.map((name) => `${name}\n\n${read(`node_modules/${name}/LICENSE`)}`).join("\n\n"),
};

const target = process.argv[2] ?? "dist";
for (const [name, text] of Object.entries(files)) {
  if (target !== "--check") {
    mkdirSync(target, { recursive: true });
    writeFileSync(`${target}/${name}.gz`, gzipSync(text, { level: 9 }));
  } else if (gunzipSync(readFileSync(`dist/${name}.gz`)).toString() !== text) {
    // The check compares contents, because compressed bytes differ between versions of zlib.
    console.error(`dist/${name}.gz does not match its source: run \`npm run build\` in cli/dashboard/web and commit it`);
    process.exitCode = 1;
  }
}

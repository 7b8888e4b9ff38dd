// A person with Chromium installs WordPress, signs in, uploads a picture and writes a post in the editor.
//
// Run by blog.rs as `blog.mjs CHROMIUM NODE_ADDRESS`; it prints the addresses of the post and of the picture. SKIFF_SCREENSHOT names a file for the README's picture.

const { chromium } = await import(`${process.env.SKIFF_JAVASCRIPT}/playwright-core/index.mjs`);

const [executablePath, node] = process.argv.slice(2);
const site = "http://boats.example";
const password = "it-fl0ats.on-the-water";

const args = ["--disable-gpu", "--disable-quic", "--no-proxy-server", `--host-resolver-rules=MAP *.example ${node}, MAP * ~NOTFOUND`];
const browser = await chromium.launch({ executablePath, args });
const page = await browser.newPage({ viewport: { width: 800, height: 340 }, reducedMotion: "reduce" });
page.setDefaultTimeout(90_000);
try {
  await page.goto(site);
  await page.fill("#weblog_title", "Boats");
  await page.fill("#user_login", "skipper");
  await page.fill("#pass1", password);
  await page.fill("#admin_email", "skipper@boats.example");
  await page.click("#submit");
  await page.getByText("Success!").waitFor();

  await page.goto(`${site}/wp-admin/media-new.php?browser-uploader`);
  // The page moves the cursor there by itself, a moment after it has come.
  await page.waitForSelector("#user_login:focus");
  await page.fill("#user_login", "skipper");
  await page.fill("#user_pass", password);
  await page.click("#wp-submit");
  await page.waitForURL(/wp-admin\/media-new/);
  const buffer = await page.screenshot({ clip: { x: 0, y: 0, width: 32, height: 32 } });
  await page.setInputFiles("#async-upload", { name: "flag.png", mimeType: "image/png", buffer });
  await page.click("#html-upload");
  const picture = await page.getAttribute("img[src$='flag.png']", "src");

  await page.goto(`${site}/wp-admin/post-new.php`);
  await page.getByRole("button", { name: "Close dialog" }).click();
  await page.getByRole("textbox", { name: "Add title" }).fill("It floats");
  await page.getByRole("button", { name: "Add default block" }).click();
  await page.getByRole("document", { name: /Empty block/ }).fill("Built from a Dockerfile, served by Skiff.");
  await page.click(".editor-post-publish-panel__toggle");
  await page.click(".editor-post-publish-panel .editor-post-publish-button");
  await page.goto(await page.inputValue(".post-publish-panel__postpublish-post-address input"));
  await page.getByText("served by Skiff").waitFor();
  if (process.env.SKIFF_SCREENSHOT) await page.screenshot({ path: process.env.SKIFF_SCREENSHOT });
  console.log(page.url(), picture);
} catch (error) {
  console.error(error, `${page.url()} shows:`, await page.innerText("body"));
  process.exitCode = 1;
} finally {
  await browser.close();
}

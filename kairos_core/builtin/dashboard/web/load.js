// Loads the page's other files, and all of it anew when one is lost. Chromium drops requests that are under way when the
// machine gets a new address, and a bridge makes its tunnel just as its link is opened.
const TRIES = 5; // in a row; then the fault is another one
const PAUSE = 500; // ms

try {
  if (!document.styleSheets[0]?.cssRules.length) throw new Error("style.css was not loaded");
  await import("./main.js");
  sessionStorage.removeItem("tries");
} catch (error) {
  const tries = Number(sessionStorage.getItem("tries")) + 1;
  sessionStorage.setItem("tries", tries);
  if (tries < TRIES) setTimeout(() => location.reload(), PAUSE);
  else document.getElementById("because").textContent = `The page did not load (${error.message}). Without it: kairos status --watch`;
}

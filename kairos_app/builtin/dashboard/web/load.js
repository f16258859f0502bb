// Loads the dashboard's other files, and reloads the page if one fails. Chromium aborts pending requests when the
// machine gets a new address, and a bridge creates its tunnel just as the user opens its link.
const TRIES = 5; // consecutive failures; more than that must have another cause
const PAUSE = 500; // ms

try {
  if (!document.styleSheets[0]?.cssRules.length) throw new Error("style.css was not loaded");
  await import("./main.js");
  sessionStorage.removeItem("tries");
} catch (error) {
  const tries = Number(sessionStorage.getItem("tries")) + 1;
  sessionStorage.setItem("tries", tries);
  if (tries < TRIES) setTimeout(() => location.reload(), PAUSE);
  else document.getElementById("detail").textContent = `The page did not load (${error.message}). Without it: kairos status --watch`;
}

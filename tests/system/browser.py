"""Chromium on a lab machine, and the dashboard's tasks as clicks. KAIROS_SHOTS names a directory for screenshots."""

from __future__ import annotations

import json
import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_testing.agents import Agent, until
from kairos_testing.lab import Machine, Process

if TYPE_CHECKING:
    from playwright.async_api import Page

DEADLINE = 180.0
"""Seconds for any one step, on a machine under heavy load."""

URL, TOKEN = "http://127.0.0.1:8080/", "/run/kairos/api.token"
DESKTOP, PHONE = {"width": 1280, "height": 900}, {"width": 390, "height": 844}
STATUS = "#dialog .status"
FAILURE = f"{STATUS}[data-tone=wrong]"

OVERLAPPING_LABELS = """async () => {
  await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
  for (const each of document.getAnimations()) if (each instanceof CSSTransition) each.finish();
  const labels = [...document.querySelectorAll("#diagram .marker text")].filter((each) => each.textContent);
  const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
  return labels.filter((a) => [...labels, ...document.querySelectorAll("#diagram > text")].some(
    (b) => a !== b && overlap(a.getBoundingClientRect(), b.getBoundingClientRect()))).map((each) => each.textContent);
}"""


@dataclass
class Operator:
    """A browser on the laptop of a cluster administrator."""

    laptop: Machine
    page: Page
    shots: Path

    async def start(self, *command: str, **env: str) -> Process:
        """Start a process that serves the API, and wait until it responds."""
        process = await self.laptop.start(*command, env=env)
        await until([Agent(self.laptop)], bool, DEADLINE, "the API")
        return process

    @property
    def token(self) -> str:
        return self.laptop.path(TOKEN).read_text().strip()

    async def ask(self, *command: str) -> Any:
        return json.loads((await self.laptop.run("kairos", *command, "--json", check=False)).stdout)

    async def sees(self, text: str, where: str = "#verdict") -> None:
        await self.page.locator(where).filter(has_text=re.compile(text)).first.wait_for()

    async def click(self, *labels: str) -> None:
        for label in labels:
            await self.page.get_by_role("button", name=label, exact=True).click()

    async def enter_token(self, token: str) -> None:
        await self.page.get_by_label("API token", exact=True).fill(token)
        await self.page.keyboard.press("Enter")

    async def download(self) -> str:
        async with self.page.expect_download() as started:
            await self.click("Save the file")
        return (await (await started.value).path()).read_text()

    async def inspect(self, name: str, scheme: str = "light", size: dict[str, int] = DESKTOP) -> Path:
        """Take a screenshot, and check that axe-core finds no violation and nothing overflows or overlaps."""
        from axe_playwright_python.async_playwright import Axe

        await self.page.emulate_media(color_scheme=scheme)
        await self.page.set_viewport_size(size)
        shot, has_dialog = self.shots / f"{name}.png", await self.page.locator("#dialog").is_visible()
        await self.page.screenshot(path=shot, full_page=not has_dialog, animations="disabled")
        found = await Axe().run(self.page)
        assert found.violations_count == 0, found.generate_report()
        assert await self.page.evaluate("document.documentElement.scrollWidth") <= size["width"]
        assert await self.page.evaluate(OVERLAPPING_LABELS) == []
        print(f"{name}: axe-core {found.response['testEngine']['version']} finds no violation")
        return shot

    async def inspect_variants(self, name: str) -> None:
        """Inspect the page with both color schemes, on a phone and on a desktop."""
        for device, size in (("phone", PHONE), ("desktop", DESKTOP)):
            for scheme in ("dark", "light"):
                await self.inspect(f"{name}-{device}-{scheme}", scheme, size)

    async def confirm(self, label: str, name: str) -> str:
        """Confirm the action in the open dialog, wait until the action has succeeded, and return its output."""
        await self.page.get_by_role("button", name=label, exact=True).or_(self.page.locator(FAILURE)).wait_for()
        await self.inspect(f"{name}-plan")
        assert not await self.page.locator(FAILURE).count(), await self.page.inner_text("#dialog")
        await self.click(label)
        return await self.await_success(name)

    async def await_success(self, name: str) -> str:
        """Wait until the action in the open dialog has succeeded, close the dialog, and return the action's output."""
        await self.page.get_by_role("log", name="Output").wait_for()
        await self.page.locator(f"{STATUS}[data-tone=well], {FAILURE}, #dialog .warn").first.wait_for()
        await self.inspect(f"{name}-output", "dark")
        assert await self.page.locator(STATUS).all_inner_texts() == ["Finished."], await self.page.inner_text("#dialog")
        output = await self.page.get_by_role("log").inner_text()
        await self.click("Done")
        return output

    async def read_logs(self, node: str, agent_line: str, kubernetes_line: str) -> None:
        await self.click(node)
        await self.sees(r"CPU\d+%Memory\d+%.*Disk\d+%.*Uptime\d", "#dialog .tiles")
        await self.inspect("machine")
        await self.click("Logs")
        await self.sees(agent_line, "[aria-label='Agent log']")
        await self.inspect("log-agent", "dark", PHONE)
        await self.click("Kubernetes")
        await self.sees(kubernetes_line, "[aria-label='Kubernetes log']")
        await self.inspect("log-kubernetes")
        await self.page.keyboard.press("Escape")
        assert await self.page.locator(":focus").inner_text() == node

    async def take_backup(self) -> None:
        await self.click("Back up now")
        output = await self.confirm("Take the backup", "backup")
        backup = re.search(r"Backup ([\w-]+)", output)[1]
        await self.page.locator(f"#backups li[data-id='{backup}']").wait_for()

    async def add_phone(self, name: str) -> None:
        """Accept the offered name, which must be `name`, and leave the dialog with the QR code open."""
        await self.click("Add a phone", "Continue", "Create the QR code")
        await self.sees(f"^{name} may join$", "#dialog-title")

    async def dismiss_notice(self) -> None:
        await self.page.locator("#notice").get_by_role("button", name="Dismiss").click()

    async def plan_restart(self, node: str, target: str) -> None:
        await self.click(node, "Restart…")
        await self.page.get_by_role("combobox").select_option(label=target)
        await self.click("Continue")
        await self.sees(node, "[aria-label=Plan]")

    async def follow_restart(self, node: str) -> None:
        await self.plan_restart(node, "Kubernetes")
        assert "The rollout is complete." in await self.confirm("Restart", "restart")
        await self.sees("Restart Kubernetes", "#rollout-title")
        await self.sees("complete · 1 of 1 done", "#rollout")
        await self.sees(f"^{node} done$", "#rollout li")
        await self.inspect("rollout-complete")
        await self.page.locator("#rollout").get_by_role("button", name="Dismiss").click()

    async def remove(self, node: str) -> None:
        await self.click(node, "Remove…")
        await self.sees(node, "[aria-label=Plan]")
        await self.confirm("Remove the machine", "remove")
        await self.page.locator("#rows").get_by_role("button", name=node, exact=True).wait_for(state="detached")


@asynccontextmanager
async def open_browser(laptop: Machine, directory: Path) -> AsyncIterator[Operator]:
    """Start Chromium in the laptop's namespaces. A script error or a policy violation fails the test."""
    from playwright.async_api import async_playwright  # `./run test` installs it only as root

    program, errors = directory / "browser", []
    program.write_text(f'#!/bin/sh\nexec nsenter --target={laptop.pid} --net --mount --ipc --pid chromium "$@"\n')
    program.chmod(0o700)
    environment = {"HOME": str(directory), "PATH": os.environ["PATH"]}
    async with (
        async_playwright() as driver,
        await driver.chromium.launch(executable_path=program, env=environment, args=["--disable-gpu"]) as browser,
    ):
        page = await browser.new_page(viewport=DESKTOP, permissions=["clipboard-read", "clipboard-write"])
        await page.emulate_media(reduced_motion="reduce")  # without a GPU, animations keep a CPU busy
        page.set_default_timeout(DEADLINE * 1000)
        page.on("pageerror", lambda error: errors.append(error.stack))
        page.on("console", lambda line: "Content Security Policy" in line.text and errors.append(line.text))
        try:
            yield Operator(laptop, page, Path(os.environ.get("KAIROS_SHOTS", directory)))
        finally:
            texts = await page.locator(".summary-text, #rollout:visible, #notice, #dialog").all_inner_texts()
            print("last dashboard message:", *" ".join(texts).split(), *errors)
    assert errors == []

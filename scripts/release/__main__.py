"""The command `./run dist`."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import click
from kairos_deploy.archives import sha256_of
from kairos_deploy.builder.archive import build_archive
from kairos_deploy.builder.bytecode import CAN_COMPILE
from kairos_deploy.builder.runtime import FILES, PYTHON
from kairos_deploy.builder.wheels import MACHINES

from kairos_app.cli.about.manual import manuals
from kairos_app.install.versions import COMPLETIONS, MAN_PAGE
from kairos_core import KairosError
from kairos_sdk.host.releases import NAMESPACE
from release.images import write_bundle, write_image
from release.packages import write_deb, write_rpm
from release.tools import BuildError, run, say

ROOT = Path(__file__).parents[2]
_ARCHITECTURE = click.Choice(list(MACHINES))


@click.command()
@click.option("--archive", "only", type=_ARCHITECTURE, help="Build only this archive, and print its path in the cache.")
@click.option("--arch", "architectures", type=_ARCHITECTURE, multiple=True, help="Build for this architecture only.")
@click.option(
    "--output", type=click.Path(path_type=Path, file_okay=False), default=ROOT / "dist", help="[default: dist]"
)
@click.option("--refresh/--no-refresh", default=True, help="Get Debian's latest fixes for the container image.")
@click.option(
    "--sign", "key", type=click.Path(path_type=Path, exists=True), help="Sign SHA256SUMS with this Ed25519 SSH key."
)
def main(only: str | None, architectures: tuple[str, ...], output: Path, refresh: bool, key: Path | None) -> None:
    """Build the release files."""
    os.umask(0o022)
    try:
        if only:
            print(build_archive(only))
            return
        if not CAN_COMPILE:
            raise BuildError(f"packages and images need bytecode for {PYTHON}. Run: PYTHON={PYTHON} ./run dist")
        _write_release(architectures or tuple(MACHINES), output.absolute(), refresh=refresh)
        if key:
            run("ssh-keygen", "-Y", "sign", "-n", NAMESPACE, "-f", key, output.absolute() / "SHA256SUMS")
    except (KairosError, OSError) as error:
        raise click.ClickException(str(error)) from None


def _write_release(architectures: tuple[str, ...], output: Path, *, refresh: bool) -> None:
    output.mkdir(parents=True, exist_ok=True)
    for name in ("SHA256SUMS", "SHA256SUMS.sig"):
        (output / name).unlink(missing_ok=True)
    written = []
    for architecture in architectures:
        say(f"building the archive, the packages and the images for {architecture}")
        packed = build_archive(architecture)
        written.append(Path(shutil.copy(packed, output)))
        written += [write(packed, architecture, output) for write in (write_deb, write_rpm, write_bundle)]
        written.append(write_image(packed, architecture, output, refresh=refresh))
    written += [
        Path(shutil.copy(source, output)) for source in (FILES / "install.sh", packed.with_name("LICENSES.txt"))
    ]
    texts = manuals()
    for suffix, name in {"1": MAN_PAGE, **COMPLETIONS}.items():
        written.append(output / f"kairos.{suffix}")
        written[-1].write_text(texts[name])
    (output / "SHA256SUMS").write_text("".join(f"{sha256_of(path)}  {path.name}\n" for path in sorted(written)))
    for path in (*sorted(written), output / "SHA256SUMS"):
        print(f"{path.stat().st_size / 1e6:5.1f} MB  {path}")


main(prog_name="./run dist")

"""The command `./run dist`."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import click

from kairos_app.install.versions import COMPLETIONS, MAN_PAGE
from release import debian
from release.archive import archive, kairos_files
from release.cache import FILES, ROOT, BuildError, say, sha256
from release.images import write_bundle, write_image
from release.packages import write_deb, write_rpm
from release.runtime import MACHINES, native_architecture

_ARCHITECTURE = click.Choice(list(MACHINES))


@click.command()
@click.option("--archive", "only", type=_ARCHITECTURE, help="Build only this archive, and print its path in the cache.")
@click.option("--arch", "architectures", type=_ARCHITECTURE, multiple=True, help="Build for this architecture only.")
@click.option(
    "--output", type=click.Path(path_type=Path, file_okay=False), default=ROOT / "dist", help="[default: dist]"
)
@click.option("--refresh/--no-refresh", default=True, help="Get Debian's latest fixes first; never with --archive.")
def main(only: str | None, architectures: tuple[str, ...], output: Path, refresh: bool) -> None:
    """Build the release files."""
    os.umask(0o022)
    try:
        native = native_architecture()
        if only:
            print(archive(only))
            return
        architectures = architectures or tuple(MACHINES)
        for architecture in {native, *architectures}:
            debian.packages(architecture, (), refresh=refresh)
        _write_release(architectures, output.absolute())
    except (BuildError, OSError) as error:
        raise click.ClickException(str(error)) from None


def _write_release(architectures: tuple[str, ...], output: Path) -> None:
    output.mkdir(parents=True, exist_ok=True)
    (output / "SHA256SUMS").unlink(missing_ok=True)
    written = []
    for architecture in architectures:
        packed = archive(architecture)
        say(f"building the packages and images for {architecture}")
        written.append(Path(shutil.copy(packed, output)))
        written += [write(packed, architecture, output) for write in (write_deb, write_rpm, write_image, write_bundle)]
    share = kairos_files() / "root/kairos/share"
    copies = {"install.sh": FILES / "install.sh", "LICENSES.txt": packed.with_name("LICENSES.txt")}
    copies |= {"kairos.1": share / MAN_PAGE} | {f"kairos.{shell}": share / name for shell, name in COMPLETIONS.items()}
    written += [shutil.copy(source, output / name) for name, source in copies.items()]
    (output / "SHA256SUMS").write_text("".join(f"{sha256(path)}  {path.name}\n" for path in sorted(written)))
    for path in (*sorted(written), output / "SHA256SUMS"):
        print(f"{path.stat().st_size / 1e6:5.1f} MB  {path}")


main(prog_name="./run dist")

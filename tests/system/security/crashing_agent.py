"""Runs `kairos`, and kills it with SIGKILL at the Nth save point after a test writes N to the file `fuse`.

Save points are before each fsync (so before and after a file is renamed), and after each ledger batch.
"""

import os
import signal
from itertools import count
from pathlib import Path

from kairos_app.cli import main
from kairos_core import StoreBatch
from kairos_core.runtime.gossip_driver import GossipDriver

FUSE = Path("/var/lib/kairos/fuse")
moments = count(1)
real_fsync, real_save = os.fsync, GossipDriver._save


def burn() -> None:
    if FUSE.exists() and (last := FUSE.read_text()) and next(moments) == int(last):
        FUSE.unlink()
        os.kill(os.getpid(), signal.SIGKILL)


def fsync(descriptor: int) -> None:
    burn()
    real_fsync(descriptor)


def save(driver: GossipDriver, batch: StoreBatch) -> None:
    real_save(driver, batch)
    burn()


if __name__ == "__main__":
    os.fsync, GossipDriver._save = fsync, save
    main()

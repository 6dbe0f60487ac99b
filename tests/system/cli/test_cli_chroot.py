"""Root in a chroot whose root is a plain folder, as debootstrap and rescue systems have it."""

from collections.abc import Callable
from pathlib import Path

import pytest

from support import modes
from support.modes import MYSELF
from support.switch import Switch

# All of this host but /srv, below a folder that is no mount point, in a mount namespace that ends with the program.
CHROOT = """
mount --make-rshared / && mount -t tmpfs none /srv && mkdir -p /srv/root/srv && cd /
for name in *; do
  if [ -L "$name" ]; then cp -P "$name" /srv/root/
  elif [ -d "$name" ] && [ "$name" != srv ]; then mkdir "/srv/root/$name" && mount --rbind "/$name" "/srv/root/$name"
  fi
done
exec chroot /srv/root "$@"
"""


@pytest.mark.skipif(MYSELF.uid != 0, reason="only root can chroot")
@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_programs_run_there_and_stay_there(new_switch: Callable[..., Switch]) -> None:
    switch = new_switch()
    look = ["sh", "-c", "ls /srv; pwd; cat /etc/resolv.conf"]
    inside = ["unshare", "--mount", "--propagation", "private", "sh", "-c", CHROOT, "-"]
    program = switch.start([*inside, *switch.command_line(look)], "chroot", MYSELF)
    assert program.wait() == 0, program.errors()
    assert program.output() == "/\n" + (switch.run_dir / "resolv.conf").read_text()
    assert "appswitch" not in Path("/etc/resolv.conf").read_text()

"""Whatever a released switch imports late, or a released manifest runs, finds something that is meant for it."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from appswitch import trust
from appswitch.features.secure.trust import signing
from appswitch.installation import contents
from support import needs
from support.installations import late_imports

pytestmark = pytest.mark.slow

#: A switch loads the module that imports this, but only `appswitch run` calls the function.
ONLY_FOR_RUN = "appswitch.linux.privileges"
#: It is imported in one statement after `gateway.context`, which upgrades the switch.
AFTER_CONTEXT = "appswitch.gateway.gateway"
#: The stubs that do their work without an upgrade.
SELF_CONTAINED = {"appswitch.trust.signing", "appswitch.linux.wireguard"}


@pytest.mark.parametrize("version", ["0.1.0", "0.2.0", "0.3.0", "0.4.0"])
def test_late_imports_load_nothing_else_of_this_version(version, tmp_path):
    needs.released(tmp_path / "released", version)
    source = tmp_path / "released/src"
    late = late_imports(source, "appswitch.switch.daemon", ONLY_FOR_RUN, AFTER_CONTEXT)["direct"]
    assert late
    program = Path(__file__).with_name("import_after_replacement.py")
    shutil.copytree(Path(contents.PATH, "appswitch"), tmp_path / "today", ignore=shutil.ignore_patterns("__pycache__"))
    output = subprocess.check_output([sys.executable, "-BP", program, source, tmp_path / "today", *late], text=True)
    assert output.splitlines() == [f"{name} {'works' if name in SELF_CONTAINED else 'upgrades'}" for name in late]


@pytest.mark.security
def test_the_stub_signs_policies_as_this_version_does():
    signer = signing.Signer.generate()
    signature = trust.signing.Signer(signer.secret).sign(trust.signing.POLICY, b"data")
    assert signature == signer.sign(signing.POLICY, b"data")
    assert trust.signing.is_signed(signer.public, signing.POLICY, b"data", signature)
    assert not trust.signing.is_signed(signer.public, signing.POLICY, b"other", signature)


def test_the_probes_of_the_released_manifest_run(tmp_path):
    needs.released(tmp_path / "released", "0.4.0")
    needs.extract(tmp_path, "0.4.0", "packaging/kubernetes")
    manifest = (tmp_path / "packaging/kubernetes/appswitch.yaml").read_text()
    [module] = set(re.findall(r"python3, -m, ([\w.]+)", manifest))
    probe = subprocess.run([sys.executable, "-m", module, "ready", tmp_path / "none"], capture_output=True, text=True)
    assert "still starting" in probe.stderr

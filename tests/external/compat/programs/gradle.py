"""Gradle: two git worktrees of one project run at once, after the recipe of docs/guides/worktrees.md."""

import subprocess
from pathlib import Path

from support.command import installed_command
from support.manual import code_blocks
from support.program import Program as Running
from support.switch import PATH, Switch

from ..program import Program
from ..scene import SOURCES, Scene

GRADLE = Program("Gradle", "conda:gradle")

#: The build fails without either of the user's settings.
FILES = {
    ".gradle/gradle.properties": "blob=$work/blob\norg.gradle.jvmargs=-XX:TieredStopAtLevel=1 -XX:+UseSerialGC\n",
    ".gradle/init.d/port.gradle": "allprojects { ext.port = '80' }\n",
    "shop/settings.gradle": "",
    "shop/build.gradle": "plugins { id 'application' }\napplication.mainClass = 'Web'\nrun.args('serve', blob, port)\n",
    "shop/app.toml": 'name = "shop"\n[web]\nrun = "gradle --offline run"\nready = 80\n',
    "shop/src/main/java/Web.java": (SOURCES / "Web.java").read_text(),
}
BUILD_SECONDS = 300
ADD_WORKTREE = "git init; git add .; git -c user.name=a -c user.email=a commit -m a; git worktree add ../fix"


def _environment(scene: Scene) -> dict[str, str]:
    """Return the variables of a user whose home is the servers' directory. Java does not take that from HOME."""
    return {
        "PATH": f"{scene.tools}/conda/bin:{PATH}",
        "HOME": str(scene.work),
        "JAVA_TOOL_OPTIONS": f"-Duser.home={scene.work}",
    }


def _shell(scene: Scene, folder: Path, script: str) -> None:
    done = subprocess.run(["bash", "-ec", script], cwd=folder, env=_environment(scene), capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def _start(scene: Scene, switch: Switch, name: str, folder: Path) -> Running:
    """Follow the recipe in a worktree, start its copy, and return once that serves."""
    [recipe] = code_blocks("guides/worktrees.md", "Give each copy its own Gradle home")
    _shell(scene, folder, recipe)
    if scene.virtual:
        command = [str(installed_command()), "app", "up"]
        copy = switch.start(command, name, switch.mode.program_owner, _environment(scene), cwd=folder)
        switch.programs.append(copy)
    else:
        script = f"cd {folder}; exec env $(cat .env) gradle --offline --no-daemon run"
        copy = scene.server(name, ["sh", "-c", script], env=_environment(scene))
    copy.wait_output("Task :(classes|run)", BUILD_SECONDS)  # a terminal shows only the tasks that have output
    scene.place.clients.wait_service(name, 80)
    return copy


@GRADLE.case("`gradle run` in two worktrees, with the worktree guide's recipe, curl", "deb:git", "deb:curl")
def worktrees(scene: Scene) -> None:
    for name, text in FILES.items():
        scene.write(name, text)
    _shell(scene, scene.work / "shop", ADD_WORKTREE)
    first = _start(scene, scene.place.servers, "shop", scene.work / "shop")
    second = _start(scene, scene.place.clients, "fix.shop", scene.work / "fix")
    for name, copy in (("shop", first), ("fix.shop", second)):
        scene.moves(["curl", "-fsS", f"http://{name}/blob"])
        assert "GRADLE_USER_HOME" not in copy.errors(), "app up warns despite the recipe"
        copy.terminate()

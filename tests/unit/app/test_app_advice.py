"""When an application is warned of Gradle's home, of early readiness, and of an exclusive port on several hosts."""

import pytest

from appswitch.app import gradle
from appswitch.app.file import loader
from appswitch.app.parts import listing
from appswitch.app.parts.readiness import Observation, ObservedListener
from appswitch.app.runner import warnings

WEB = {"Procfile": "web: ./gradlew run"}
WITH_HOME = '[api]\nrun = "./start"\nenv = { GRADLE_USER_HOME = "home" }\n'
DAEMON = ObservedListener("shop", "shop/api", "", 1, 46307, "tcp", "up", loopback=True)


@pytest.fixture
def load(tmp_path):
    def load(files):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(text)
        return loader.load(loader.find_file(tmp_path), "shop", {}, loader.LoadOptions())

    return load


@pytest.mark.parametrize(
    ("files", "place"),
    [
        (WEB, ".env"),
        ({"app.toml": '[api]\nrun = "./start"\ndir = "api"\n', "api/build.gradle.kts": ""}, "[env]"),
        ({"app.toml": WITH_HOME + '[web]\nrun = "cd web && gradle run"\n'}, "[env]"),
        ({"app.toml": '[pay]\napp = "pay"\n', "pay/Procfile": WEB["Procfile"]}, "[pay.env]"),
    ],
)
def test_the_advised_line_gives_gradle_a_home(load, files, place):
    _, line, rest = gradle.shared_home_warning(load(files), {}).split("`")
    assert rest.startswith(f" to {place}.")
    edited = {".env": line} if place == ".env" else {"app.toml": f"{files['app.toml']}{place}\n{line}"}
    assert gradle.shared_home_warning(load(edited), {}) is None


@pytest.mark.parametrize(
    "files",
    [
        {"Procfile": "web: java -jar /opt/gradle/gradle-demo.jar"},
        {"Procfile": "web: GRADLE_USER_HOME=home ./gradlew run"},
        {"Procfile": "web: ./gradlew -g home run"},
        {"app.toml": WITH_HOME + '[db]\nrun = "redis-server"\n', "build.gradle": ""},
    ],
)
def test_an_application_that_shares_no_gradle_home_is_not_warned(load, files):
    assert gradle.shared_home_warning(load(files), {}) is None


def test_the_shells_gradle_home_counts_only_inside_the_application(load, tmp_path):
    assert gradle.shared_home_warning(load(WEB), {"GRADLE_USER_HOME": "/home/ann/.cache/gradle"})
    assert gradle.shared_home_warning(load(WEB), {"GRADLE_USER_HOME": f"{tmp_path}/home"}) is None


@pytest.mark.parametrize(
    ("setting", "listeners", "is_advised"),
    [
        ("", [DAEMON], True),
        ("", [DAEMON, DAEMON._replace(protocol="udp", loopback=False)], True),
        ("", [DAEMON, DAEMON._replace(port=8080)], False),
        ("", [DAEMON._replace(loopback=False)], False),
        ("", [], False),
        ("env = { PORT = 46307 }", [DAEMON], False),
        ("ready = 46307", [DAEMON], False),
        ('ready = "start"', [DAEMON], False),
        ('health = "cmd:true"', [DAEMON], False),
    ],
)
def test_only_a_needed_part_with_a_kernel_chosen_loopback_port_is_advised(load, setting, listeners, is_advised):
    parts = load({"app.toml": f'[web]\nrun = "x"\nneeds = ["api"]\n[api]\nrun = "x"\n{setting}'}).parts
    assert bool(warnings.early_readiness(parts["api"], listeners)) == is_advised
    assert warnings.early_readiness(parts["web"], listeners) is None


def test_an_exclusive_port_is_contested_only_by_another_part_on_another_host(load):
    text = 'exclusive-ports = false\n[api]\nrun = "x"\nexclusive-ports = true\n[web]\nrun = "x"\n[db]\nrun = "x"'
    plan = load({"app.toml": text})

    def contested(*listeners):
        return listing.contested_ports(plan, Observation(listeners=listeners, host="a"))

    api = DAEMON._replace(port=80)
    web = api._replace(label="shop/web", host="b")
    assert contested(api, web) == [(80, [("shop/api", "a"), ("shop/web", "b")])]
    assert contested(api._replace(label="shop/db"), web) == []
    for change in ({"label": "shop/api"}, {"host": ""}, {"port": 81}, {"protocol": "udp"}, {"name": "web.shop"}):
        assert contested(api, web._replace(**change)) == [], change


SERVICE = {"INVOCATION_ID": "1", "PATH": "/usr/bin"}
LOGIN = {"TERM": "xterm", "PATH": "/opt/bin:/usr/bin", "LANG": "C.UTF-8"}


@pytest.mark.parametrize(
    ("first", "shell", "changed"),
    [
        (SERVICE, LOGIN, []),
        (SERVICE, LOGIN | {"INVOCATION_ID": "2"}, []),
        (SERVICE, LOGIN | {"DEBUG": "1"}, ["DEBUG"]),
        (SERVICE, SERVICE | {"PATH": "/bin"}, ["PATH"]),
        (LOGIN | {"INVOCATION_ID": "2"}, LOGIN | {"PATH": "/bin"}, ["PATH"]),
        (LOGIN | {"SUDO_COMMAND": "up"}, LOGIN | {"SUDO_COMMAND": "up -d"}, []),
    ],
    ids=["login", "desktop", "used by the command", "same service", "two terminals", "sudo"],
)
def test_only_variables_that_a_user_has_changed_are_warned_of(load, first, shell, changed):
    part = load({"Procfile": "web: PATH=bin:$PATH ./start ${DEBUG}"}).parts["web"]
    assert warnings.changed_variables(first, warnings.comparable_shell(part, first, shell)) == changed

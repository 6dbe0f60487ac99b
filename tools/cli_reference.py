"""Generates docs/reference/cli.md and cli/parsing/catalog.jsonl from the command definitions: `make generate`."""

import re
from collections import Counter
from pathlib import Path

from appswitch.cli.main import COMMANDS
from appswitch.cli.parsing import catalog, help
from appswitch.cli.parsing.options import RUN_DIR, SWITCH, Command

PAGE = Path(__file__).parents[1] / "docs/reference/cli.md"

#: An option's syntax and description.
Row = tuple[str, str]

#: The options that a command's section does not even name.
_IMPLIED_OPTIONS = (RUN_DIR.name, SWITCH.name, "--help")
#: An option that this many commands share is described among the common options, and any other where it first appears.
_MIN_COMMON_USES = 7
_COMMON_LINK = "[common options](#common-options)"
_EMPTY_SECTION = re.compile(r"\n\n[A-Z][a-z ]+:(?=\n\n(?! )|\Z)")
#: The paragraphs that are left to `--help`: the keys of JSON, and the pointer to the subcommands' help.
_OMITTED_PARAGRAPH = re.compile(r"\n+(?:JSON: |Run `appswitch \w+ COMMAND --help`).*(?:\n.+)*")
#: A command's list of subcommands. Their own sections follow it on the page.
_SUBCOMMANDS = re.compile(r"\n\nCommands:(?:\n.+)*")
#: The paragraphs of help that summarize another page, by command and by their first words. The page is linked instead.
_SUMMARIES = {
    "run": {
        "--hostname:": "[hostnames](addresses.md#hostnames)",
        "--hosts-cache is": "[`--hosts-cache`](addresses.md#names-in-etchosts)",
        "--expose 8080:80": "[publishing](../guides/publishing.md)",
        "--open 5173": "[publishing](../guides/publishing.md)",
        "--forward opens": "[publishing](../guides/publishing.md)",
        "--egress-allow git": "[allow lists](../guides/allow-lists.md)",
        "--sandbox makes": "[sandboxes](../guides/sandbox.md)",
        "--profile codex": "[profiles](../guides/sandbox.md#profiles)",
        "--egress-proxy http": "[proxies](../guides/proxy.md)",
        "--direct-dns is": "[`--direct-dns`](addresses.md#asking-a-particular-dns-server)",
        "--generator kernel makes": "[generators](generators.md)",
        "--restart-calls:": "[signals](generators.md#restarting-interrupted-calls)",
        "--trap-epoll is": "[`--trap-epoll`](switch.md#trapping-epoll_ctl)",
        "--allow-renames is": "[Landlock](generators.md#programs-that-use-landlock)",
        "--io-uring is": "[io_uring](generators.md#programs-that-use-io_uring)",
        "--trace prints": "[tracing](../guides/observing.md#trace-a-programs-calls)",
    },
    "app": {"A file looks like this": "[the application file](app-file.md)"},
    "app up": {
        "Without -d,": "[how applications run](app-lifecycle.md)",
        "Once this host has seen": "[how applications run](app-lifecycle.md)",
        "After --sandbox,": "[confined applications](../guides/sandbox.md#confined-applications)",
    },
    "app attach": {
        "In a start command's terminal,": "[the terminal](app-lifecycle.md#the-terminal-of-a-start-command) and "
        "[breakpoints](../guides/apps.md#breakpoints)"
    },
    "app restart": {"The `once` steps": "[restarts](app-lifecycle.md#restarts)"},
    "profile": {"A profile is the file": "[profiles](../guides/sandbox.md#profiles)"},
    "up": {
        "With --node-interface,": "[clusters](../guides/clusters.md)",
        "With --serf it": "[Serf](../guides/clusters.md#serf)",
        "--upgrade keeps": "[upgrades](../guides/operating.md#upgrade-appswitch)",
        "A running switch can": "[settings](switch.md#settings)",
    },
    "down": {"--force does not": "[while the switch is down](../guides/operating.md#while-the-switch-is-down)"},
    "ui": {"The page is read-only": "[the map](../guides/observing.md#the-map)"},
    "undrain": {"NAME, or a virtual IP": "[drain](#drain)"},
    "stop": {"NAME, or a virtual IP": "[drain](#drain)"},
    "token create": {
        "In a secure cluster": "[members](../guides/clusters.md#add-a-host)",
        "Use --ephemeral": "[members](../guides/clusters.md#add-a-host)",
        "An unencrypted cluster": "[unencrypted clusters](../guides/clusters.md#run-a-cluster-without-encryption)",
    },
    "trust rotate": {"All connections stay": "[replacing the authority](../guides/clusters.md#replace-the-authority)"},
    "key": {"Rotation does not": "[rotating the key](../guides/clusters.md#rotate-the-key)"},
    "members remove": {
        "In a secure cluster": "[secure clusters](../guides/clusters.md#remove-a-host)",
        "In an unencrypted cluster": "[clusters without encryption](../guides/clusters.md#retire-a-host)",
    },
    "reservations": {"For ten minutes": "[reserved names](addresses.md#names-of-programs-that-have-ended)"},
    "join": {"`appswitch up --join": "[changing addresses](../guides/clusters.md#change-the-hosts-addresses)"},
    "status": {"Each process of": "[health](switch.md#health)"},
    "doctor": {"It runs a test program": "[troubleshooting](../guides/troubleshooting.md#check-the-host)"},
    "apparmor": {"Ubuntu lets": "[Ubuntu](../installing.md#ubuntu-2404-and-later)"},
    "daemon": {"appswitch.service runs": "[systemd](../guides/systemd.md#start-the-switch-at-boot)"},
    "forward": {
        "--via needs": "[forwarders](../guides/migrating.md#forwarders)",
        "With --name, it is": "[forwarders](../guides/migrating.md#forwarders)",
    },
    "policy": {"A document looks like this": "[the policy file](../guides/policy.md#rules)"},
    "trust": {"A new cluster is": "[converting a cluster](../guides/clusters.md#make-a-running-cluster-secure)"},
    "config": {
        "Flags override": "[settings](switch.md#settings)",
        "The file is the one": "[settings](switch.md#settings)",
    },
}


def text() -> str:
    uses = Counter(row for command in help.topics(COMMANDS) for row in _rows(command))
    common = [row for row, count in uses.items() if count >= _MIN_COMMON_USES and _name(row) not in _IMPLIED_OPTIONS]
    parts = [
        "# Command reference",
        "This page is generated from `appswitch COMMAND --help` by `make generate`. That help also lists the "
        "keys of each command's JSON, and summarizes the pages under *See also*. `appswitch COMMAND -h` "
        "shows only the main options and the examples.",
        "| task | commands |\n|---|---|\n"
        + "\n".join(
            f"| {title} | {', '.join(f'[{name}](#{name})' for name in names)} |" for title, names in help.GROUPS.items()
        ),
        _common_options(common),
    ]
    described = dict.fromkeys(common, _COMMON_LINK)
    for command in help.topics(COMMANDS):
        parts.append(_section(command, described))
        for row in _rows(command):
            described.setdefault(row, f"[{command.name}](#{command.name.replace(' ', '-')})")
    return "\n\n".join(parts) + "\n"


def _rows(command: Command) -> list[Row]:
    return [row for rows in help.option_sections(command).values() for row in rows]


def _name(row: Row) -> str:
    """Return an option's long name."""
    syntax, _ = row
    return str(re.findall(r"--[\w-]+", syntax)[0])


def _section(command: Command, described: dict[Row, str]) -> str:
    """Return a command's section. `described` has a link for each option that an earlier section describes."""
    own_help = _OMITTED_PARAGRAPH.sub("", help.help_text(command))
    own_help = _SUBCOMMANDS.sub(_default_subcommand, own_help)
    own_help = _without_examples_of_subcommands(own_help, command)
    summaries = _SUMMARIES.get(command.name, {})
    for first_words in summaries:
        own_help = _without_paragraph(own_help, first_words)
    shared: dict[str, list[str]] = {}
    for row in _rows(command):
        if _name(row) in _IMPLIED_OPTIONS:
            own_help = _without_option(own_help, row)
        elif row in described:
            own_help = _without_option(own_help, row)
            shared.setdefault(described[row], []).append(f"`{_name(row)}`")
    heading = "##" if command.name in COMMANDS else "###"
    lines = [f"{heading} {command.name}", "```text", _EMPTY_SECTION.sub("", own_help), "```"]
    if shared:
        groups = "; ".join(f"{', '.join(names)} ({link})" for link, names in shared.items())
        lines += ["", f"Shared options: {groups}."]
    if summaries:
        lines += ["", f"See also: {', '.join(dict.fromkeys(summaries.values()))}."]
    return "\n".join(lines)


def _default_subcommand(listing: re.Match[str]) -> str:
    """Return what replaces a list of subcommands: the name of the default one, if there is one."""
    default = re.search(r"\n  (\S+) .*(?:\n {4}.*)?\(default\)", listing[0])
    return f"\n\nCOMMAND defaults to {default[1]}." if default else ""


def _without_examples_of_subcommands(help_text: str, command: Command) -> str:
    """Remove the examples that the section of one of the command's subcommands repeats."""
    subcommands = (each for each in help.topics(COMMANDS) if each.name.startswith(f"{command.name} "))
    repeated = {line for each in subcommands for line in help.help_text(each).splitlines()}
    lines = help_text.split("\n")
    return "\n".join(line for line in lines if not (line.startswith("  appswitch ") and line in repeated))


def _without_paragraph(help_text: str, first_words: str) -> str:
    """Remove the paragraph that begins with these words, and the indented examples that follow it."""
    shorter, count = re.subn(rf"\n\n{re.escape(first_words)}.*(?:\n.+|\n\n  .+)*", "", help_text)
    if count != 1:
        raise ValueError(f"{count} paragraphs of the help begin with {first_words!r}: update _SUMMARIES")
    return shorter


def _without_option(help_text: str, row: Row) -> str:
    """Remove an option's line and its continuation lines."""
    syntax, _ = row
    return re.sub(rf"\n  {re.escape(syntax)}(?=\s).*(?:\n {{4}}.*)*", "", help_text, count=1)


def _common_options(common: list[Row]) -> str:
    """Return the section on the options that many commands have."""
    commands = [command for command in help.topics(COMMANDS) if not command.subcommands]
    exceptions = ", ".join(f"`{command.name}`" for command in commands if RUN_DIR not in command.options)
    lines = [
        "## Common options",
        "",
        "Every command takes `-h` and `--help`. Two more options choose the switch:",
        "",
        *(f"- `{option.name} {option.metavar}`: {option.help}" for option in (RUN_DIR, SWITCH)),
        "",
        f"Only these commands lack those two: {exceptions}.",
        "",
        "A command takes the following options if its section names them:",
        "",
        *(f"- `{syntax}`: {description}" for syntax, description in common),
        "",
        "Options cannot be abbreviated, and a subcommand takes only those that it lists. A value in brackets, as in "
        "`--trace[=FILE]`, is optional, and follows `=`. It may also be the next word for `--trap-epoll`, and for "
        "`--hostname` if `--` comes before the program.",
        "",
        "In a narrow terminal, a table loses its less important columns, and wraps long cells. In a pipe, and with "
        "`--wide`, each row is one line with all columns.",
        "",
        "Save every file that a command reads as UTF-8. It may begin with a byte order mark.",
    ]
    return "\n".join(lines)


def catalog_text() -> str:
    return "".join(f"{line}\n" for line in catalog.lines(help.topics(COMMANDS)))


if __name__ == "__main__":
    PAGE.write_text(text())
    Path(catalog.PATH).write_text(catalog_text())

"""The options of `appswitch run` that a program of a copy gets. This module does no I/O."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.model.apps import app_tags
from appswitch.model.options.fields import Field, Flag, Repeated, Text
from appswitch.model.options.program_spec import FIELDS, OUTSIDE, ProgramSpec

#: The value of a flag that is given, and of a tag that only marks a program.
ON = "true"


class ClientFields:
    """The options on which `run` acts itself, so that a `ProgramSpec` lacks them."""

    egress_report = Flag("", group=OUTSIDE)
    egress_proxy_password_file = Text("FILE", "", group=OUTSIDE)


#: Each field, by its name in app.toml.
BY_NAME: Mapping[str, Field[Any]] = {
    field.option: field for field in (*FIELDS, ClientFields.egress_report, ClientFields.egress_proxy_password_file)
}


@dataclass(frozen=True, slots=True)
class PartOptions:
    """Fields with their values as written. The order is kept, because a runner restarts a part if that changes."""

    given: tuple[tuple[Field[Any], str], ...] = ()

    @classmethod
    def of_table(cls, table: Mapping[str, Iterable[str]]) -> PartOptions:
        """Take the values of a table of app.toml, by key. A flag that is false is left out."""
        pairs = ((BY_NAME[key], value) for key, values in table.items() for value in values)
        return cls(tuple((field, value) for field, value in pairs if not isinstance(field, Flag) or value == ON))

    @classmethod
    def from_arguments(cls, arguments: Iterable[str]) -> PartOptions:
        """Reverse `arguments`. Raises SwitchError for an option that this release lacks."""
        given = []
        for argument in arguments:
            name, has_value, value = argument.removeprefix("--").partition("=")
            if name not in BY_NAME:
                raise SwitchError(
                    f"the application was started by a release of AppSwitch that lacks {name}: restart it with "
                    "`appswitch app down`, then `appswitch app up`"
                )
            given.append((BY_NAME[name], value if has_value else ON))
        return cls(tuple(given))

    def arguments(self) -> list[str]:
        """Return the words for `appswitch run`. A runner gets the options in this form too."""
        return [field.flag if isinstance(field, Flag) else f"{field.flag}={value}" for field, value in self.given]

    def spec(self) -> ProgramSpec:
        """Return the options as the switch will read them."""
        fields = {field for field, _ in self.given}.intersection(FIELDS)
        return ProgramSpec(
            {field: self.values(field) if isinstance(field, Repeated) else self.value(field) for field in fields}
        )

    def values(self, wanted: Field[Any]) -> list[str]:
        return [value for field, value in self.given if field is wanted]

    def value(self, field: Field[Any]) -> str:
        """Return the first value of a field, or "" if it has none."""
        return next(iter(self.values(field)), "")

    @property
    def tags(self) -> app_tags.Tags:
        return app_tags.pairs(self.values(ProgramSpec.tags))

    def has_tag(self, key: str) -> bool:
        return key in dict(self.tags)

    def __add__(self, other: PartOptions) -> PartOptions:
        return PartOptions(self.given + other.given)

    def adding(self, field: Field[Any], *values: str) -> PartOptions:
        return self + PartOptions(tuple((field, value) for value in values))

    def with_tag(self, key: str, value: str = ON) -> PartOptions:
        return self.adding(ProgramSpec.tags, f"{key}={value}")

    def with_default(self, field: Field[Any], value: str) -> PartOptions:
        return self if self.values(field) else self.adding(field, value)

    def without(self, unwanted: Field[Any]) -> PartOptions:
        return PartOptions(tuple((field, value) for field, value in self.given if field is not unwanted))

    def replacing(self, field: Field[Any], *values: str) -> PartOptions:
        return self.without(field).adding(field, *values)


def of_identity(host: str, copy_digest: str) -> PartOptions:
    """Return the options that make a program one of a copy's, on the virtual host of that name."""
    return PartOptions().adding(ProgramSpec.name, host).with_tag(app_tags.FILE, copy_digest)


def of_links(links: Mapping[str, str]) -> PartOptions:
    return PartOptions().adding(ProgramSpec.link, *(f"{alias}={name}" for alias, name in links.items()))

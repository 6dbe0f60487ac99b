"""The kinds of a program's options, and what the declaration of one says. `program_spec.py` has the declarations.

Every `appswitch run` imports this module, so whatever only validation needs is imported on use.
"""

from typing import Any, Protocol, Required, Self, TypedDict, Unpack, overload

lazy from appswitch.model.identity import Refusal
lazy from appswitch.util.text import duration
lazy from appswitch.util.text.number import whole

NEVER = float("inf")


class Traits(TypedDict, total=False):
    """The keyword arguments of `Field`, which each kind passes on."""

    group: Required[str]
    inherited: bool
    harmless: bool
    has_label: bool
    in_app_file: bool
    needs_python: bool


class GivenValues(Protocol):
    given: dict[Field[Any], object]


class Field[T]:
    """A descriptor for one option, named `key` in requests and `option` in flags and labels. On a spec, its value.

    - `group` is its heading in the help.
    - `inherited` says that an exec in a container gets the container's value.
    - `harmless` says that it gives a program nothing, so a sandboxed application may add it without `--accept-changes`.
    - `has_label` and `in_app_file` say that a container's label and a key of app.toml can set it.
    - `needs_python` says that `run` itself acts on it, in a way that the compiled launcher lacks.
    """

    default: T
    choices: tuple[str, ...] = ()

    def __init__(
        self,
        metavar: str,
        help: str,
        option: str = "",
        *,
        group: str,
        inherited: bool = True,
        harmless: bool = False,
        has_label: bool = True,
        in_app_file: bool = True,
        needs_python: bool = False,
    ) -> None:
        self.metavar, self.help, self.option = metavar, help, option
        self.group = group
        self.inherited, self.harmless, self.needs_python = inherited, harmless, needs_python
        self.has_label, self.in_app_file = has_label, in_app_file

    def __set_name__(self, owner: type, key: str) -> None:
        self.key, self.option = key, self.option or key.replace("_", "-")
        self.flag = f"--{self.option}"

    @overload
    def __get__(self, spec: None, owner: type) -> Self: ...
    @overload
    def __get__(self, spec: GivenValues, owner: type) -> T: ...
    def __get__(self, spec: GivenValues | None, owner: type) -> Self | T:
        if spec is None:
            return self
        try:
            return self.parse(spec.given[self]) if self in spec.given else self.default
        except ValueError as error:
            raise Refusal(f"{self.flag} {error}") from None

    def parse(self, given: object) -> T:
        """Return the parsed value. Raises ValueError with a message that follows the option's name."""
        raise NotImplementedError

    def encode(self, given: object) -> object:
        """Return the value as a request carries it."""
        return given


class Text(Field[str | None]):
    default = None

    def parse(self, given: object) -> str:
        if not isinstance(given, str):
            raise ValueError("is not a string in the request: use `appswitch run` of the same version")
        return given


class Repeated(Field[tuple[str, ...]]):
    default = ()

    def parse(self, given: object) -> tuple[str, ...]:
        if not isinstance(given, list) or not all(isinstance(item, str) for item in given):
            raise ValueError("is not a list of strings in the request: use `appswitch run` of the same version")
        return tuple(given)


class Flag(Field[bool]):
    """An option without a value. Labels and files write it as true or false."""

    default = False

    def __init__(self, help: str, **traits: Unpack[Traits]) -> None:
        super().__init__("", help, **traits)

    def parse(self, given: object) -> bool:
        if (word := str(given).strip().lower()) not in ("true", "false"):
            raise ValueError(f"takes true or false, not {str(given)[:80]!r}")
        return word == "true"


class OneOf(Field[str]):
    """An option that takes one of a fixed set of values. The first is the default."""

    def __init__(self, metavar: str, help: str, choices: tuple[str, ...], **traits: Unpack[Traits]) -> None:
        super().__init__(metavar, help, **traits)
        self.choices, self.default = choices, choices[0]

    def parse(self, given: object) -> str:
        if given not in self.choices:
            raise ValueError(f"takes one of {', '.join(self.choices)}, not {str(given)[:80]!r}")
        return str(given)


class When(OneOf):
    """An option that the switch decides by default. Alone it means `always`. Files may also write true or false."""

    def __init__(self, help: str, **traits: Unpack[Traits]) -> None:
        super().__init__("WHEN", help, ("auto", "always", "never"), **traits)

    def parse(self, given: object) -> str:
        return super().parse(self.encode(given))

    def encode(self, given: object) -> object:
        return {"": "always", "true": "always", "false": "never"}.get(str(given).strip().lower(), given)


class Count(Field[int]):
    def __init__(self, help: str, *, default: int, maximum: int, **traits: Unpack[Traits]) -> None:
        super().__init__("N", f"{help} (default: {default})", **traits)
        self.default, self.maximum = default, maximum

    def parse(self, given: object) -> int:

        if (number := whole(str(given).strip(), 1, self.maximum)) is None:
            raise ValueError(f"takes a whole number from 1 to {self.maximum}, not {str(given)[:80]!r}")
        return number


class Duration(Field[float]):
    def __init__(self, help: str, *, default: float, limits: tuple[float, float], **traits: Unpack[Traits]) -> None:
        shown = "never" if default == NEVER else f"{default:g}s"
        super().__init__("TIME", f"{help} (default: {shown})", **traits)
        self.default, self.limits = default, limits

    def parse(self, given: object) -> float:
        if self.default == NEVER and str(given).strip().lower() == "never":
            return NEVER
        return duration.parse(str(given), *self.limits)

    def encode(self, given: object) -> object:
        try:
            return None if (seconds := self.parse(given)) == NEVER else duration.decimal(seconds)
        except ValueError:
            return given  # the switch reports it

"""`run --link`: an alias means another name, for one program."""

from collections.abc import Callable

from support.switch import Switch
from system.service.acting import Actor

Start = Callable[..., Actor]


def test_an_alias_is_one_programs_own(shared: Switch, actor: Start) -> None:
    filler = [f"--link=part{index}=part{index}.fix.shop" for index in range(997)]
    links = ["--link", "pay=pay.fix.shop", "--link", "till=pay", "--link", "db=db.fix.shop", *filler]
    stranger, other = actor("pay"), actor()
    client = actor("client", options=[*links, "--wait-for", "db:80"])
    stranger("greet(listen(80), 'stranger')")
    for name in ("pay", "pay.", "pay.appswitch"):
        assert client(f"outcome_of(lambda: gethostbyname({name!r}))") != stranger("gethostbyname('pay')")
    assert "unknown name 'pay.fix.shop'" in shared.control("resolve", "pay", "--as", "client", status=1).stderr

    own = actor("pay.fix.shop")
    own("greet(listen(80), 'own')")
    assert client("[hear(name, 80) for name in ('pay', 'PAY.appswitch', 'till')]") == ["own", "own", "stranger"]
    assert other("hear('pay', 80)") == "stranger"
    assert shared.cli("resolve", "pay:80", "--as", "client", "-o", "json")["name"] == "pay.fix.shop"

    client.begin("hear('db', 80)")
    actor("db.fix.shop")("greet(listen(80), 'awaited')")
    assert client.end() == "awaited"


def test_an_alias_for_a_hostname_follows_its_program(shared: Switch, actor: Start) -> None:
    client = actor("fix.store", options=["--link=box=fix.store"])
    client("greet(listen(80), 'other part')")
    assert client("hear('box', 80)") == "other part"
    actor("fix.store", options=["--hostname=box.fix.store"])("greet(listen(80), 'box')")
    assert client("[hear('box', 80) for _ in range(4)]") == ["box"] * 4
    assert shared.cli("resolve", "box:80", "--as", "fix.store", "-o", "json")["name"] == "box.fix.store"

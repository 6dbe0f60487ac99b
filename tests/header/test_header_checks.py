"""Headers that are wrong in one thing are refused for that thing."""

import pytest

from appswitch.header import datagram
from appswitch.header.refused import Malformed
from appswitch.header.window import Windows
from header.test_header_datagram import GOOD, LIFE, RING


def test_a_members_datagram_of_an_unknown_version_or_kind_is_refused() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(datagram, "VERSION", datagram.VERSION + 1)
        later = datagram.encode(GOOD, RING)
    for data in (later, datagram.encode(GOOD._replace(kind=200), RING)):
        with pytest.raises(Malformed, match="of this version"):
            datagram.verify(data, RING, LIFE, Windows())

"""The log from which a process recovers its predecessor's state."""

from appswitch.linux.record_log import RecordLog, read_records
from appswitch.relay.recovery.journal import Journal


def test_churn_does_not_grow_a_journal_or_lose_its_oldest_entry(tmp_path):
    journal = Journal(str(path := tmp_path / "journal"))
    journal.put(b"first", (1, b"x"))
    size = path.stat().st_size
    for number in range(10_000):
        journal.put(b"%d" % number, number)
        journal.remove(b"%d" % (number - 1))
    journal.close()
    journal.remove(b"first")
    assert list(Journal(str(path)).items()) == [(b"first", (1, b"x")), (b"9999", 9999)]
    assert path.stat().st_size == size


def test_a_log_that_cannot_be_rewritten_is_removed(tmp_path):
    log = RecordLog(str(path := tmp_path / "log"), lambda: [b"state"])
    log.append(b"state")
    assert list(read_records(str(path))) == [b"state"]
    (tmp_path / "log.new").mkdir()
    log.append(bytes(1 << 20))
    assert list(read_records(str(path))) == []

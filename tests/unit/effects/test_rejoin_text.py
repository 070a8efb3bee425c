"""The result of a rejoin says what was kept of the node's old data."""

from failoverd.effects.rejoin import rejoin_text


def test_rewind_keeps_only_wal_and_copy_keeps_the_data_directory():
    assert "The WAL that no other node had is kept in /w/wal-3;" in rejoin_text(
        "rewind", "/w/wal-3"
    )
    assert "Its old data directory is kept in /w/old-3;" in rejoin_text("copy", "/w/old-3")
    assert rejoin_text("follow", "") == "no rewind was needed"

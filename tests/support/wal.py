"""Build WAL in PostgreSQL's format, with small pages and segments and known record positions."""

import random
import struct
from dataclasses import dataclass, field

from failoverd.keeper.wal_format import WalLayout, crc32c

PAGE, SEGMENT = 1024, 8192
LAYOUT = WalLayout("7", SEGMENT, PAGE, ((1, 0),))
SWITCH = 0
"""Stands for a segment switch in a list of record sizes."""


@dataclass
class Wal:
    """WAL from position 0 on."""

    chance: random.Random
    byte_order: str = "<"
    data: bytearray = field(default_factory=bytearray)
    records: list[tuple[int, int, int]] = field(default_factory=list)
    """Where each record begins, where it ends, and where the next one may begin."""

    def add(self, *sizes: int) -> Wal:
        for size in sizes:
            self._begin_page(0)
            begin, body = len(self.data), self.chance.randbytes(size)
            link = self.records[-1][0] if self.records else 0
            kind = (0x40, 0) if size == SWITCH else (0, 21)
            header = struct.pack(f"{self.byte_order}IIQBBxx", 24 + size, 0, link, *kind)
            rest = header + struct.pack(f"{self.byte_order}I", crc32c(body + header)) + body
            while rest:
                self._begin_page(len(rest))
                room = PAGE - len(self.data) % PAGE
                self.data += rest[:room]
                rest = rest[room:]
            self.data += bytes(-len(self.data) % 8)
            end = len(self.data)
            self.data += bytes(-end % SEGMENT if size == SWITCH else 0)
            self.records.append((begin, end, len(self.data)))
        return self

    def forked_at(self, position: int) -> Wal:
        records = [record for record in self.records if record[2] <= position]
        return Wal(self.chance, self.byte_order, self.data[:position], records)

    def _begin_page(self, continued_bytes: int) -> None:
        position = len(self.data)
        if position % PAGE == 0:
            fields = 0xD118, bool(continued_bytes), 1, position, continued_bytes
            header = struct.pack(f"{self.byte_order}HHIQI", *fields)
            self.data += header.ljust(24 if position % SEGMENT else 40, b"\0")

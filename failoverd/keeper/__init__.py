"""The keeper: a process on failoverd's host that receives WAL and acknowledges commits.

It is a process of its own, with blocking I/O, so that neither its disk nor its CPU time can delay a
probe, and nothing in the daemon can delay a commit. It belongs to failoverd-keeper.service
(service.py), and outlives the daemon. Without that service, the daemon runs it as a child.

It decides nothing about the cluster: the daemon tells it which server to follow (control.py). Start
reading at receiver.py.
"""

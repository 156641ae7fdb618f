"""Allocates timestamps and maintains the roster of live processes. Both are done by the controller.

`authority` is the controller's side, and `timestamps` has its allocation logic. Every process calls it through
`client`. `timekeeper` compares the nodes' clocks using the rules in `clocks`, and sets the `cluster_time`. Each node's
`corrected_clock` reports that time whenever its machine's clock is wrong.

Invariant: a process that has received a timestamp has a roster that is at least as new as that timestamp (rule R8).
"""

"""The stacks on which preemptible work runs."""

from shardforge.scheduler.slices import Scheduler, counted_clock


def calls_left():
    try:
        return calls_left() + 1
    except RecursionError:
        return 0


async def test_a_stack_that_was_first_needed_deep_in_a_recursion_has_room_for_later_work():
    scheduler = Scheduler(counted_clock(1, 1000))

    async def room():
        return calls_left()

    async def room_of_inner_work(depth):
        return await (room_of_inner_work(depth - 1) if depth else scheduler.preemptible(room()))

    first = await scheduler.preemptible(room())
    await scheduler.preemptible(room_of_inner_work(300))
    assert await scheduler.preemptible(room_of_inner_work(0)) > first - 10

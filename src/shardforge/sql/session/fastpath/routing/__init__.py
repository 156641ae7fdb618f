"""This package lets the leader of a shard run a short statement, so that the statement takes one call.

    the session's process                                   the leader's process
    changes, queries    fingerprint and parameters    ->    routed_plans    the same plan, made from the text
    requests            make the `messages`           <-    stand_ins       all that its expressions may ask

The session checks privileges, holds the table locks and counts the rows.

Invariant: the leader gives the answer that the session would, or it declines and has changed nothing. The statement
then takes the ordinary way, which also reports every error. The leader runs only a plan with the same `fingerprint`,
over the same definitions (rule R9), and declines an expression that asks for anything which has not travelled.
"""

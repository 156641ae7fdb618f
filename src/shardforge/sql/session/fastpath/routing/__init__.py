"""Routes a short statement to the leader of its shard, which runs it, so that it takes only one call.

    the session's process                                   the leader's process
    changes, queries    fingerprint and parameters    ->    routed_plans    the same plan, built from the text
    requests            builds the `messages`         <-    proxies         substitutes for the session's context

The session checks privileges, holds the table locks and counts the rows.

Invariant: the leader either returns the result that the session would, or declines without having changed anything. The
statement then takes the general path, which also reports all errors. The leader runs only a plan with the same
`fingerprint`, over the same definitions (rule R9), and declines if an expression needs any session state that was not
sent with the request.
"""

"""Serves a node's HTTP port: metrics, health probes, and the web console.

`site` has the routes, `visitors` the logins, `views` the console's data, and `rates` the data for its charts. The page
consists of static files in `static/`, including an unmodified uPlot 1.6.32.

Invariant: the console receives only JSON, and inserts it into the page only as text. Its token is sent in a header and
never in a cookie, so no other site can make a browser use it.

Invariant: stale data is greyed out, and a view that lacks a node's data names that node.
"""

"""This package answers at a node's HTTP port: metrics, probes, and the console.

`site` has the routes, `visitors` the logins, `views` what the console shows, and `rates` its charts' numbers. The page
is plain files in `static/`, among them uPlot 1.6.32 as its makers publish it.

Invariant: the console gets only JSON, and puts it into the page only as text. Its token travels in a header and never
in a cookie, so no other site can make a browser use it.
Invariant: old data is greyed out, and a view that lacks a node's part names that node.
"""

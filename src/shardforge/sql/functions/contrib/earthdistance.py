"""Extension earthdistance: locations on the Earth represented as cubes, and distances between them.

Values of the domain `earth` are plain cubes here, so each function that takes one checks the domain's constraints.

Source: PostgreSQL 15, contrib/earthdistance/{earthdistance.c,earthdistance--1.1.sql}.
"""

from __future__ import annotations

import math
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.functions.contrib.cube import cube_distance, cube_enlarge
from shardforge.sql.functions.numbers.float_math import degrees, out_of_domain, radians
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.contrib.cube import Cube, ranges
from shardforge.sql.types.geometry import Point

RADIUS: Final = 6378168.0
"""The Earth's radius in meters."""
_RADIUS_IN_MILES: Final = 3958.747716
_CENTER: Final[Cube] = ((0.0,),)

implements("earth()")(lambda: RADIUS)


def _place(cube: Cube) -> Cube:
    """Check that a cube is a point on the Earth's surface. Raises: 23514."""
    violated = ""
    if len(cube[0]) > 3:
        violated = "not_3d"
    elif len(cube) > 1:
        violated = "not_point"
    elif not abs(cube_distance(cube, _CENTER) / RADIUS - 1) < 10e-7:
        violated = "on_surface"
    if violated:
        raise QueryError(f'value for domain earth violates check constraint "{violated}"', "23514", constraint=violated)
    return cube


@implements("ll_to_earth(double precision,double precision)")
def ll_to_earth(latitude: float, longitude: float) -> Cube:
    """Return the location with this latitude and longitude in degrees."""
    if math.isinf(latitude) or math.isinf(longitude):
        raise out_of_domain()
    north, east = radians(latitude), radians(longitude)
    across = RADIUS * math.cos(north)
    return _place(((across * math.cos(east), across * math.sin(east), RADIUS * math.sin(north)),))


def _coordinate(location: Cube, dimension: int) -> float:
    return ranges(_place(location), 3)[dimension - 1][0]


@implements("latitude(cube)")
def latitude_of(place: Cube) -> float:
    """The latitude in degrees."""
    height = _coordinate(place, 3) / RADIUS
    return -90.0 if height < -1 else 90.0 if height > 1 else degrees(math.asin(height))


@implements("longitude(cube)")
def longitude_of(place: Cube) -> float:
    """The longitude in degrees."""
    return degrees(math.atan2(_coordinate(place, 2), _coordinate(place, 1)))


@implements("sec_to_gc(double precision)")
def along_surface(straight: float) -> float:
    """Convert a straight-line (secant) distance to a great-circle distance."""
    if straight < 0:
        return 0.0
    ratio = straight / (2 * RADIUS)
    return math.pi * RADIUS if ratio > 1 else 2 * RADIUS * math.asin(ratio)


@implements("gc_to_sec(double precision)")
def straight_way(along: float) -> float:
    """Convert a great-circle distance to a straight-line (secant) distance."""
    if along < 0:
        return 0.0
    return 2 * RADIUS if along / RADIUS > math.pi else 2 * RADIUS * math.sin(along / (2 * RADIUS))


implements("earth_distance(cube,cube)")(lambda a, b: along_surface(cube_distance(_place(a), _place(b))))
implements("earth_box(cube,double precision)")(lambda place, along: cube_enlarge(_place(place), straight_way(along), 3))


@implements("geo_distance")
def geo_distance(a: Point, b: Point) -> float:
    """Miles between two points of longitude and latitude."""
    (east_a, north_a), (east_b, north_b) = [(x / 360.0 * math.tau, y / 360.0 * math.tau) for x, y in (a, b)]
    longitude_gap = abs(east_a - east_b)
    if longitude_gap > math.pi:
        longitude_gap = math.tau - longitude_gap
    north, east = math.sin(abs(north_a - north_b) / 2), math.sin(longitude_gap / 2)
    half_chord = math.sqrt(north * north + math.cos(north_a) * math.cos(north_b) * east * east)
    return 2 * _RADIUS_IN_MILES * math.asin(min(half_chord, 1.0))

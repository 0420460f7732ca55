"""The functions of SpatiaLite and sqlite-vector that write to the database.

Nodes run queries on a read-only connection. Other functions that try to write raise an error there,
but these silently return 0, -1 or NULL. SQLite does not report which functions write, so the driver
recognizes them by name.
"""

import re

_WRITES = re.compile(
    r"""
      (add|discard|recover)(fdo|temporary)?geometrycolumn
    | (create|disable|recover)(temporary)?spatialindex
    | init(fdo)?(spatial|advanced)metadata(full)? | insertepsgsrid | auto(fdo|gpkg)(start|stop)
    | create(clonedtable|mbrcache|network|routing|routingnodes|topology)
    | create(isometadata|metacatalog|missingsystem|rastercoverages|styling|topo|vectorcoverages)tables?
    | (rebuild|upgrade)geometrytriggers | recreate(rastercoverages|styling|topo|vectorcoverages)triggers
    | drop(geotable|network|table|topology|virtualgeometry) | rename(column|table) | clonetable
    | (invalidate|update)(layer|metacatalog)statistics | elementarygeometries | removeduplicaterows
    | (register|unregister|rename)datalicense | setdatalicenseurl | register(isometadata|virtualgeometry)
    | gpkg(add|create|insert)\w+
    | (se|rl2|wms)_(autoregister|register|unregister|reload|set|update|create|default)\w+
    | stored(proc|var)_(createtables|delete|register|update\w+)
    | topo(geo|net)_(?!get|snap)\w+
    | st_(add|change|mod|move|new|rem)(iso|geo|log)?(edge|link|node|netnode)\w*
    | st_(createtopogeo|cutter|inittopo(geo|net)|loginetfromtgeo|spatnetfrom(geom|tgeo))
    | st_valid(atetopogeo|logicalnet|spatialnet)
    """,
    re.VERBOSE,
)
# These depend on an earlier vector_init() on the node's connection, which a restart forgets.
_NEED_CONNECTION_STATE = ("vector_quantize", "vector_quantize_cleanup")


def is_writing_function(name: str) -> bool:
    """Return whether the function is known to write to the database. `name` must be lowercase."""
    return is_replicable_write(name) or name in _NEED_CONNECTION_STATE


def is_replicable_write(name: str) -> bool:
    """Return whether the function writes, and has the same effect on every node."""
    return _WRITES.fullmatch(name) is not None

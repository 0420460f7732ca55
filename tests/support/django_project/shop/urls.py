"""An empty URLconf. The tests call views directly."""

from __future__ import annotations

urlpatterns: list[object] = []

"""An empty URLconf. The tests call views directly."""

urlpatterns: list[object] = []

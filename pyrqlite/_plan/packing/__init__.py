"""The forms in which values travel, so that they arrive exactly."""

"""The wheel, the container image, the tutorials and the demo."""

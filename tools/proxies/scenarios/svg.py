"""The shapes of the charts, which compare Watchfire with the proxy alone."""

from collections.abc import Iterable
from html import escape

from proxies.harness.scenario import ALONE, OURS

COLOURS = {OURS: "#d9480f", ALONE: "#868e96"}
BOLD = 'font-weight="bold"'


def text(x: float, y: float, content: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {style}>{escape(content)}</text>'


def bar(x: float, y: float, length: float, height: int, side: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{length:.1f}" height="{height}" fill="{COLOURS[side]}"/>'


def stripe(y: int, height: int) -> str:
    return f'<rect y="{y}" width="100%" height="{height}" fill="#f1f3f5"/>'


def document(width: int, height: int, font_size: int, shapes: Iterable[str]) -> str:
    """Returns an image with a white background, so that it is also legible on a dark page."""
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}"'
    background = '<rect width="100%" height="100%" fill="white"/>'
    return "\n".join([f'{head} font-family="sans-serif" font-size="{font_size}">', background, *shapes, "</svg>\n"])

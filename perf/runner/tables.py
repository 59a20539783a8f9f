"""Markdown tables: those that the benchmarks print, and those that are published."""

import re
from collections.abc import Iterable, Sequence

Row = dict[str, str]

NUMBER = r"\d[\d,]*(?:\.\d+)?"
# A cell that holds a number, a range or both, and no name.
FIGURES = re.compile(rf"{NUMBER}( to {NUMBER}| \({NUMBER} to {NUMBER}\))?")


def parse(output: str) -> list[list[Row]]:
    """The tables in `output`, each as its rows by column title. A repeated title gets a number: `µs`, `µs #2`."""
    lines = [[cell.strip() for cell in line.strip()[1:-1].split("|")] for line in output.splitlines()
             if line.startswith("|")]
    tables: list[list[Row]] = []
    titles: list[str] = []
    for at, cells in enumerate(lines):
        if at + 1 < len(lines) and is_rule(lines[at + 1]):
            counts = [cells[:index + 1].count(title) for index, title in enumerate(cells)]
            titles = [title if counts[index] == 1 else f"{title} #{counts[index]}" for index, title in enumerate(cells)]
            tables.append([])
        elif not is_rule(cells):
            if len(cells) != len(titles):
                raise ValueError(f"the row {cells} does not fit the titles {titles}")
            tables[-1].append(dict(zip(titles, cells)))  # noqa: B905
    return tables


def titles_of(row: Row) -> list[str]:
    """The column titles as they were printed, without the numbers that `parse` adds."""
    return [re.sub(r" #\d+$", "", title) for title in row]


def is_rule(cells: list[str]) -> bool:
    return all(cell == "---" for cell in cells)


def render(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in [titles, *rows]]
    if len(lines) == 1:
        raise ValueError(f"the table {titles} has no rows")
    lines.insert(1, "|---" * len(titles) + "|")
    return "\n".join(lines)


def side_by_side(titles: Sequence[str], rows: Sequence[Sequence[str]], columns: int) -> str:
    """A long table, folded into `columns` parts."""
    height = -(-len(rows) // columns)
    padded = [*rows, *[[""] * len(titles)] * (height * columns - len(rows))]
    return render([*titles] * columns, ([cell for row in padded[at::height] for cell in row] for at in range(height)))


def bold_if(is_loss: bool, text: str) -> str:
    return f"**{text}**" if is_loss else text


def speedup(ratio: float) -> str:
    """A ratio that should be at least 1."""
    return bold_if(value_of(digits(ratio)) < 1, digits(ratio))


def cost(ratio: float) -> str:
    """A ratio that should be at most 1."""
    return bold_if(value_of(digits(ratio)) > 1, digits(ratio))


def value_of(text: str) -> float:
    return float(text.replace(",", ""))


def digits(number: float, significant: int = 2) -> str:
    """Rounds to significant digits, and to two decimals at most. Times and rates vary too much for more than two."""
    if round(number, 2) == 0:
        return "0"
    text = f"{number:.{significant - 1}e}"
    decimals = significant - 1 - int(text.partition("e")[2])
    return f"{number:.2f}" if decimals > 2 else f"{float(text):,.{max(decimals, 0)}f}"


def rounded(cell: str, significant: int = 2) -> str:
    """Rounds the numbers of a cell that holds nothing else. A small integer gains no decimals."""
    def replace(found: re.Match[str]) -> str:
        is_exact = found[0].isdigit() and len(found[0]) <= significant
        return found[0] if is_exact else digits(value_of(found[0]), significant)

    if not FIGURES.fullmatch(cell):
        return cell
    text = re.sub(NUMBER, replace, cell)
    low, _, high = text.partition(" to ")
    return low if low == high else text


def against_peers(figures: Sequence[str]) -> list[str]:
    """quorate's cost and then the peers'. Its own is bold if a peer's is lower."""
    own, *peers = map(value_of, figures)
    return [bold_if(own > min(peers), figures[0]), *figures[1:]]

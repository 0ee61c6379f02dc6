// Ranks search results. The weights below score() are Sphinx's defaults.
var Scorer = {
  // A heading that contains the whole query comes first. The changelog and the design and test pages come later.
  score([page, , , , score, , kind]) {
    if (/^(CHANGELOG|docs\/design\/|docs\/testing|tests\/)/.test(page)) return score / 2;
    return kind === "title" ? score + 5 : score;
  },
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};

// Ranks search results. The weights are Sphinx's defaults; score() puts the manual before the pages for developers.
var Scorer = {
  score: ([page, , , , score]) => (/^(docs\/design|tests)\//.test(page) ? score / 2 : score),
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};

"""`stackd launch`: the questions, checks and steps around the analysis in `stackd.launch`."""

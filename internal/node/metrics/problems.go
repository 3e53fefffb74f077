package metrics

import "github.com/stelelog/stele/internal/health/problem"

// Problems counts the problems that a node knows. Every code has a series, so that its start and end can be seen.
var Problems = Table[[]problem.Problem]{
	GaugeVec("problems", "Problems that need an operator, as this node knows them.", func(all []problem.Problem, emit Emit) {
		counts := map[string]int{}
		for _, p := range all {
			if !p.Accepted {
				counts[p.Code] += 1 + p.More
			}
		}
		for _, k := range problem.Kinds {
			severity := "warning"
			if k.Critical {
				severity = "critical"
			}
			emit(float64(counts[k.Code]), k.Code, severity)
		}
	}, "code", "severity"),
}

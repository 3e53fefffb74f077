package credwatch

import (
	"context"
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
)

// maxNamed bounds the peers that a problem names, since a member may have thousands of clients.
const maxNamed = 10

// ReportUnencrypted lists a problem while peers returns any names, until ctx ends.
func ReportUnencrypted(ctx context.Context, list *problem.List, peers func() []string) {
	unencrypted := list.Track(problem.TrafficUnencrypted)
	defer unencrypted.End()

	for clock.Sleep(ctx, interval, nil) == nil {
		report(unencrypted, describeUnencrypted(peers()))
	}
}

// describeUnencrypted returns the detail of the problem, or nil if there are no names.
func describeUnencrypted(names []string) error {
	switch {
	case len(names) == 0:
		return nil
	case len(names) > maxNamed:
		return fmt.Errorf("peers that cannot encrypt: %s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
	}
	return fmt.Errorf("peers that cannot encrypt: %s", strings.Join(names, ", "))
}

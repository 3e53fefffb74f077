package statuspage

import (
	"time"

	"github.com/stelelog/stele/internal/status"
)

// breakShown is how long a break in the archive counts as a problem.
const breakShown = 24 * time.Hour

// ArchiveAge returns the age of the archive's last verified point, as text.
func (s *snapshot) ArchiveAge() string { return s.Archive.Age.Round(time.Second).String() }

// archiveProblems returns the problems of an archive, which may be nil.
func archiveProblems(a *status.Archive) (all []problem) {
	if a == nil {
		return nil
	}
	if a.Behind {
		p := problem{warning, "The archive is " + a.Age.Round(time.Second).String() + " behind", a.Failure, "#totals"}
		if a.Failure == "" {
			p.Detail = "A large point is being written, or no node archives."
		}
		if !a.Holding {
			p.Text += ", and records are no longer held for it"
		}
		all = append(all, p)
	}
	if a.Upkeep != "" {
		all = append(all, problem{warning, "The archive needs attention", a.Upkeep, "#totals"})
	}
	if a.Breaks > 0 && a.Verified.Add(a.Age).Sub(a.BreakTime) < breakShown {
		all = append(all, problem{warning, "The archive has a break", a.Break, "#totals"})
	}
	return all
}

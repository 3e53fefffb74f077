//go:build integration

package drills

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

var sourceDrills = []drill{{
	code:    "mirror_sources_stopped",
	subject: stele.ProblemSubject{Topic: "t"},
	detail:  "1 of 1 sources: shop (diverged)",
	cause: func(t *testing.T) (*stele.Node, func()) {
		// The device was wiped once, so the centre knows two of its topics.
		m := startMirrored(t, simfs.New(2))
		m.write("wiped")
		m.expect("wiped")
		time.Sleep(time.Minute)

		// It is then imaged from a disk that had once been started.
		disk := simfs.New(3)
		m.boot(disk)
		m.write("a")
		m.expect("wiped a")
		image := disk.Image(simfs.Kill)
		m.write("b")
		m.expect("wiped a b")
		m.boot(image)
		m.write("c")

		centre := m.centre.Current()
		return centre, func() {
			require.Contains(t, mustRun(t, centre, printed(t, centre, "mirror_sources_stopped", "mirror list")...), "diverged")

			forget := printed(t, centre, "mirror_sources_stopped", "mirror forget")[0]
			mustRun(t, centre, strings.Replace(forget, "SOURCE", "shop", 1))
			m.expect("wiped a b a c")
		}
	},
}}

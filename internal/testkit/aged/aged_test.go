//go:build integration

package aged

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testmain"
)

func TestMain(m *testing.M) { testmain.Run(m) }

func TestAClusterOfAnySizeGetsItsPast(t *testing.T) {
	for _, nodes := range []int{1, 3, 5} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			if nodes > 1 {
				longtest.Skip(t) // the tests that use the past have such clusters too
			}

			feature.Run(t, nodes, func(f *feature.Fixture) {
				past := Live(f, f.Cluster, Config{})

				// A test has a minute in which records expire.
				time.Sleep(time.Minute)
				past.RequireExpiring()
			})
		})
	}
}

func TestANewClusterFailsEveryCheck(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		p := newPast(f, f.Cluster, Config{})
		p.create()

		for _, trait := range p.traits() {
			for range 3 {
				time.Sleep(time.Second)
				assert.Error(f, trait.check(f.Within(time.Second)), trait.name)
			}
		}
	})
}

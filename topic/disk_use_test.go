package topic

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

func TestTheDiskAdviceForPostponedJobsNamesTheirTopic(t *testing.T) {
	hidden := metastore.Topic{
		Name:   reserved.HiddenPart(storage.Incarnation{1}),
		State:  metastore.TopicActive,
		Config: metastore.TopicConfig{Partitions: reserved.Partitions},
	}

	advice := describeLargest(&hidden, 5<<20, ext.Hold{}, problem.Subject{Topic: "emails"}, false)
	require.Contains(t, advice, "postponed jobs of the topic emails")
	require.NotRegexp(t, "-keep-|stele delete", advice)
}

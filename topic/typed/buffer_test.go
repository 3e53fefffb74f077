package typed_test

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/typed"
)

func TestMarshalMayReuseItsBuffer(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		buffer := make([]byte, 0, 16)
		numbers := typed.Topic[int64]{
			Name:    "numbers",
			Marshal: func(n int64) ([]byte, error) { return strconv.AppendInt(buffer, n, 10), nil },
		}
		f.Create(numbers.Name, stele.TopicConfig{})

		producer, err := f.Current().NewProducer(stele.ProducerConfig{})
		require.NoError(f, err)
		f.OK(numbers.Produce(f.Ctx, producer, 1, 2, 3))
		require.Equal(f, "1 2 3", f.Text(numbers.Name))

		first, err := numbers.Record(4)
		require.NoError(f, err)
		f.OK(numbers.Record(5))
		require.Equal(f, "4", string(first.Value))
	})
}

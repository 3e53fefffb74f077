package commands

import (
	"bufio"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/examples/cluster/internal/api"
)

// A line that no record can hold is refused by its number, and not read to its
// end.
func TestReadBatchTooLong(t *testing.T) {
	endless := &counter{r: io.MultiReader(strings.NewReader("a\n\n"), xs{})}
	p := producing{partition: -1}
	r := bufio.NewReader(endless)
	batch, err := p.readBatch(r)
	require.NoError(t, err)
	require.Len(t, batch, 2)
	_, err = p.readBatch(r)
	require.ErrorContains(t, err, "line 3: it is too long: a record holds at most 16777216 bytes")
	require.Less(t, endless.n, int64(api.MaxBody+1<<20))

	exactly := strings.Repeat("x", api.MaxRecord)
	batch, err = p.readBatch(bufio.NewReader(strings.NewReader(exactly)))
	require.NoError(t, err)
	require.Len(t, batch[0].text, api.MaxRecord)
	_, err = p.readBatch(bufio.NewReader(strings.NewReader(exactly + "x\n")))
	require.ErrorContains(t, err, "too long")
	p.separator = "::"
	_, err = p.readBatch(bufio.NewReader(strings.NewReader("k::" + exactly[1:] + "\n")))
	require.NoError(t, err, "the separator is no part of the record")
}

type counter struct {
	r io.Reader
	n int64
}

func (c *counter) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	c.n += int64(n)
	return n, err
}

// xs never ends.
type xs struct{}

func (xs) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = 'x'
	}
	return len(p), nil
}

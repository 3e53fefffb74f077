package quote

import (
	"io"
	"strings"
	"sync"
	"unicode/utf8"
)

// Writer returns a writer that passes all text to w through [Terminal], apart from the line feeds and
// tabs that lay it out. It holds back only a character whose last bytes have not been written yet.
// It is safe for concurrent use.
func Writer(w io.Writer) io.Writer { return &writer{w: w} }

type writer struct {
	mu      sync.Mutex
	w       io.Writer
	partial string // the first bytes of a character, which a caller's buffer may have split
}

func (w *writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	var text string
	text, w.partial = cutPartial(w.partial + string(p))

	out := make([]byte, 0, len(text))
	for {
		i := strings.IndexAny(text, "\n\t")
		if i < 0 {
			break
		}
		out = append(out, Terminal(text[:i])...)
		out = append(out, text[i])
		text = text[i+1:]
	}

	if _, err := w.w.Write(append(out, Terminal(text)...)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// cutPartial splits an incomplete character from the end of text.
func cutPartial(text string) (whole, partial string) {
	for i := max(len(text)-(utf8.UTFMax-1), 0); i < len(text); i++ {
		if !utf8.FullRuneInString(text[i:]) {
			return text[:i], text[i:]
		}
	}
	return text, ""
}

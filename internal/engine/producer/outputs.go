package producer

// WantOutputsIf makes the producer of a store ask remote leaders for the outputs of its commands,
// while wanted reports true. It must be called before the producer is used.
func (p *Producer) WantOutputsIf(wanted func() bool) { p.wantsOutputs = wanted }

// wantsOutputs reports whether the next request asks for outputs.
func (k *link) wantsOutputs() bool { return k.p.wantsOutputs != nil && k.p.wantsOutputs() }

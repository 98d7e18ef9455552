// Keeps the page up to date: the node sends the blocks that have changed. Without this script the page
// is complete, but shows only the state at the time when it was loaded.
'use strict';

(() => {
  const address = document.body.dataset.events;
  const light = document.getElementById('live');
  if (!address || !light || !window.EventSource) return;

  // The node confirms the page every second, but may need a few to ask other nodes that hang.
  const SILENCE_MS = 5000;

  let stream = null;
  let watchdog = null;
  let confirmedAt = new Date();

  // Shows the notice with this id, which says how old the page is. Without an id, hides it again.
  const markStale = (id) => {
    document.body.dataset.stale = id || '';
    for (const notice of document.querySelectorAll('#lost, #paused')) {
      notice.hidden = notice.id !== id;
      if (notice.hidden) continue;
      notice.querySelector('time').textContent = `${confirmedAt.toISOString().slice(0, 19).replace('T', ' ')} UTC`;
    }
  };

  const say = (state, text) => {
    light.dataset.state = state;
    light.textContent = text;
    light.setAttribute('aria-pressed', String(state !== 'paused'));
  };

  // A block with the keyboard focus may be replaced, and the focus must not get lost.
  const place = (block) => {
    const active = document.activeElement;
    if (!active || !block.contains(active)) return null;
    const all = [...block.querySelectorAll('a[href], button, input, select, summary')];
    return all.indexOf(active);
  };

  const replace = (block, html) => {
    const at = place(block);
    block.innerHTML = html;
    if (at === null) return;
    const all = block.querySelectorAll('a[href], button, input, select, summary');
    if (all[at]) all[at].focus({ preventScroll: true });
  };

  // A frozen node leaves its connection open, so only its silence gives it away.
  const expectUpdate = () => {
    clearTimeout(watchdog);
    watchdog = setTimeout(() => {
      say('lost', 'not connected');
      markStale('lost');
    }, SILENCE_MS);
  };

  const start = () => {
    say('lost', 'connecting');
    expectUpdate();
    stream = new EventSource(address);
    stream.addEventListener('current', () => {
      confirmedAt = new Date();
      say('live', 'live');
      markStale(null);
      expectUpdate();
    });
    stream.addEventListener('error', () => say('lost', 'not connected'));
    stream.addEventListener('part', (message) => {
      const part = JSON.parse(message.data);
      const block = document.getElementById(part.id);
      if (block) replace(block, part.html);
    });
  };

  light.title = 'Stops and starts the updates of this page';
  light.addEventListener('click', () => {
    if (stream) {
      stream.close();
      stream = null;
      clearTimeout(watchdog);
      say('paused', 'paused');
      markStale('paused');
    } else {
      start();
    }
  });
  light.hidden = false;
  start();
})();

// While the fields at the top name another key, the forms below must not look as if they wrote to it.
(() => {
  const search = document.getElementById('search');
  const editor = document.getElementById('edit');
  if (!search || !editor) return;

  const isChanged = (field) =>
    field.options ? !field.selectedOptions[0].defaultSelected : field.value !== field.defaultValue;
  const update = () => {
    editor.inert = [...search.querySelectorAll('input, select')].some(isChanged);
    document.getElementById('not-shown').hidden = !editor.inert;
  };
  search.addEventListener('input', update);
  // Going back restores what was typed.
  window.addEventListener('pageshow', update);
})();
